"""Decide an ACP agent's permission requests by the task's rights, or by the submitter's answer.

| the call                             | the user's own task | any other task                    |
|--------------------------------------|---------------------|-----------------------------------|
| a task tool                          | allow               | allow                             |
| anything else at the level `answer`  | reject              | reject                            |
| a command without a shell, a mode    | reject              | reject                            |
| reading                              | allow within bounds | allow within bounds               |
| an edit or command in `work.tools`   | allow               | allow; an edit within bounds      |
| a web request in `work.tools`        | allow               | allow at the level `own`          |
| the above, if not allowed            | ask                 | reject                            |
| a tool of an unknown kind            | ask                 | ask if a sandboxed shell is free  |

The bounds are the sandbox or, without one, the task's directories. Another submitter is therefore
asked only about a call that can do no more than the commands that the owner already allows.

A question contains the request and its digest. An answer is matched by the whole text of its
question, so an agent gains nothing by asking a misleading question of its own. A request that is
too long for a question is rejected, unless it is an edit.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Literal

from peer.engines.acp.job import Job
from peer.engines.acp.tool_calls import ToolCall, describe_content, get_kind, list_paths
from peer.engines.json_fields import Json, get_text
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.untrusted import quote_untrusted

Verdict = Literal["allow", "reject", "ask"]

_READ_KINDS = ("read", "search")
_EDIT_KINDS = ("edit", "delete", "move")
_ACTIONS = {
    **dict.fromkeys(_READ_KINDS, "read"),
    **dict.fromkeys(_EDIT_KINDS, "change files"),
    "execute": "run a command",
    "fetch": "use the web",
}
_MAX_REQUEST_CHARS = MAX_QUESTION_CHARS - 400  # The rest is for the question's own sentences.
_SHELL_SYNTAX = re.compile(r"[;&|<>`$(){}\\\n\r]")
# It is the whole answer, because further words may be a condition that no code can check.
_CONSENT = re.compile(r"(?:yes|y|allow|ok|okay)(?:,? please)?[.!]*", re.IGNORECASE)


def decide_request(job: Job, call: ToolCall, request: Json) -> Verdict:
    """Apply the task's rights to a permission request.

    Args:
        job: The task's rights.
        call: The call as the agent has announced it.
        request: The field `toolCall` of the request.
    """
    kind = _resolve_kind(call, request)
    if call.is_task_tool:
        return "allow"
    if is_forbidden(job, kind) or kind == "switch_mode":
        return "reject"
    if _is_granted(job, kind, request):
        return "allow"
    has_free_shell = job.is_sandboxed and job.has_shell and "Bash" in job.tools
    may_grant = job.is_trusted or (kind == "other" and has_free_shell)
    if not (may_grant and job.can_ask):
        return "reject"
    # The omitted end of a command could do anything, whereas an edit's paths come first.
    is_complete = len(_escape_controls(_describe_request(call, request))) <= _MAX_REQUEST_CHARS
    return "ask" if is_complete or kind in _EDIT_KINDS else "reject"


def is_forbidden(job: Job, kind: str) -> bool:
    """Return whether the task's sandbox mode rules out a kind of tool."""
    return kind == "execute" and not job.has_shell


def _resolve_kind(call: ToolCall, request: Json) -> str:
    """Return a request's kind. opencode gives none when a known tool leaves its directory."""
    kind = get_kind(request)
    return call.kind if kind == "other" or call.is_mcp_tool else kind


def _is_granted(job: Job, kind: str, request: Json) -> bool:
    paths = list_paths(request)
    writable = (job.folder, *job.write_folders)
    if kind in _READ_KINDS:
        return job.is_sandboxed or _are_inside(paths, *writable, job.inputs, *job.read_folders)
    if kind in _EDIT_KINDS:
        is_in_bounds = job.is_sandboxed or job.is_trusted or _are_inside(paths, *writable)
        return is_in_bounds and ("Edit" in job.tools or "Write" in job.tools)
    if kind == "execute":
        return _matches_shell_rule(job.tools, _get_command(request))
    if kind == "fetch":
        return job.access_level == "own" and "WebFetch" in job.tools
    return kind == "think"


def _are_inside(paths: Sequence[str], folder: str, *other_directories: str) -> bool:
    """Return whether there are paths, and all lead into the working directory or the others."""
    roots = tuple(os.path.join(os.path.realpath(root), "") for root in (folder, *other_directories))
    return bool(paths) and all(
        path.isprintable()
        and os.path.join(os.path.realpath(os.path.join(folder, path)), "").startswith(roots)
        for path in paths
    )


def _get_command(request: Json) -> str:
    """Return the command of a request. Gemini CLI sends it only as the title."""
    if request.get("rawInput"):
        return get_text(request, "rawInput", "command")
    return get_text(request, "title")


def _matches_shell_rule(rules: Sequence[str], command: str) -> bool:
    """Return whether `Bash`, or a rule such as `Bash(make:*)` for a simple command, applies."""
    if "Bash" in rules:
        return True
    patterns = [rule[5:-1] for rule in rules if rule.startswith("Bash(") and rule.endswith(")")]
    return not _SHELL_SYNTAX.search(command) and any(
        f"{command} ".startswith(f"{pattern[:-2]} ")
        if pattern.endswith(":*")
        else fnmatchcase(command, pattern)
        for pattern in patterns
    )


def build_question(call: ToolCall, request: Json) -> str:
    """Return the question for a request. Only an identical request gives the same text."""
    details = _describe_request(call, request)
    digest = _hash_text(details)[:32]
    details = _escape_controls(details)
    if (excess := len(details) - _MAX_REQUEST_CHARS) > 0:
        details = f"{details[:_MAX_REQUEST_CHARS]}\n[{excess} more characters are not shown]"
    action = _ACTIONS.get(_resolve_kind(call, request), "use a tool")
    return f"May the agent {action} once? Answer yes or no.\n{details}\n(request {digest})"


def is_permission_question(question: str) -> bool:
    """Return whether an answer to a question could count as the consent to a request."""
    return bool(re.search(r"\(request [0-9a-f]{32}\)", quote_untrusted(question)))


def _describe_request(call: ToolCall, request: Json) -> str:
    kind = _resolve_kind(call, request)
    parts = [get_text(request, "title"), *list_paths(request)]
    arguments = request.get("rawInput")
    if kind != "execute":
        parts.append(describe_content(request))
    elif isinstance(arguments, dict):
        # A model words its comment on a command differently each time.
        arguments = {name: value for name, value in arguments.items() if name != "description"}
    if arguments and arguments != {"command": parts[0]}:
        parts.append(json.dumps(arguments, ensure_ascii=False, sort_keys=True))
    if not arguments and (kind == "other" or not parts[0]):  # Codex sends only the call's ID.
        parts.insert(0, call.input_text)
    if kind == "other":
        parts.insert(0, call.name)
    return "\n".join(dict.fromkeys(part for part in parts if part not in ("", "other")))


def _escape_controls(text: str) -> str:
    """Escape control characters, which could hide a part of a request from its reader."""
    return "".join(
        character if character.isprintable() or character == "\n" else ascii(character)[1:-1]
        for character in text
    )


def identify_question(question: str) -> str:
    """Return the key of a question in the result of `collect_answers`."""
    return _hash_text(quote_untrusted(question))


def collect_answers(replies: Iterable[tuple[str | None, str]]) -> dict[str, bool]:
    """Return whether each question was answered only with yes, given (question, text) pairs."""
    answers: dict[str, bool] = {}
    for question, text in replies:
        if question is not None:
            key = identify_question(question)
            answers[key] = answers.get(key, True) and bool(_CONSENT.fullmatch(text.strip()))
    return answers


def _hash_text(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()
