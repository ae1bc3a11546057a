"""Check a change to an agent's instructions, and write it as a diff (PROPOSE-2).

The diff must be the whole effect of the change. It therefore has no character that a person cannot
see, and nothing on which an agent program acts by itself: no setting in the front matter, and no
command that runs when a skill is loaded.
"""

from __future__ import annotations

import difflib
import hashlib
import os
import re
from typing import NamedTuple

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.directory import (
    CHECKLIST_FILE,
    INSTRUCTION_FILES,
    MAX_CHECKLIST_BYTES,
    SKILL_FILE,
    SKILLS_FOLDER,
    read_checklist,
)
from peer.home.text import HIDDEN_CHARACTERS, format_count
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError

MAX_DIFF_BYTES = 12_000  # A person must read it, and it must reach the other machines uncut.
MAX_FILE_BYTES = 100_000
_NEW_SKILL = rf"{SKILLS_FOLDER}/(?:(?!node_modules/)\w[\w-]{{0,63}}/){{1,4}}{re.escape(SKILL_FILE)}"
_HIDDEN = (
    rf"(?!\t)[{HIDDEN_CHARACTERS}\u200d\ue000-\uf8ff\U000f0000-\U0010ffff]"
    r"|(?<=[\0-\x7f\ufe0f])\ufe0f(?!\u20e3)"  # Outside an emoji.
)
# Persian, Indic scripts and emoji need these. The diff shows their codes.
_JOINER = r"(?<=[^\0-\x7f\u200c\u200d])[\u200c\u200d](?=[^\0-\x7f])"
_COMMAND = r"(?s)!`[^`]+`|(?:```|~~~)\s*!.*?(?:```|~~~|\Z)"
_PLAIN_FIELD = r"(?m)^(?:name|description): +(?:[>|]-?\r?(?:\n +.*)+|[^\s&*!{\[].*)"


class Edit(NamedTuple):
    """A change to one file.

    Attributes:
        path: The file, relative to the agent's directory and with slashes.
        text: The new text.
        old: The passage that it replaces, or "" to append it.
        instructions: The `AGENTS.md` of a new agent, whose `agent.toml` is the text.
    """

    path: str
    text: str
    old: str
    instructions: str = ""


class EditPlan(NamedTuple):
    """The content of a file `before` and `after` an edit, and the `diff` with its heading."""

    before: str
    after: str
    diff: str


def hash_content(content: str) -> str:
    """Return the digest that identifies a version of a file."""
    return hashlib.sha256(content.encode()).hexdigest()


def read_content(directory: str, path: str) -> str:
    """Return a file's text, or "" if it is missing, which is how a sandbox's placeholder reads too.

    Raises:
        UsageError: The path has a link, or the file is too large or not UTF-8.
    """
    location = os.path.join(os.path.realpath(directory), *path.split("/"))
    if os.path.normcase(os.path.realpath(location)) != os.path.normcase(location):
        raise UsageError(f"{path} leads through a link", "name the file itself")
    if not os.path.lexists(location):
        return ""
    with open_untrusted_file(directory, path) as file:
        data = file.read(MAX_FILE_BYTES + 1)
    if len(data) > MAX_FILE_BYTES:
        raise UsageError(f"{path} exceeds {MAX_FILE_BYTES:,} bytes", "its owner must shorten it")
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not UTF-8", "its owner must convert it") from error


def plan_edit(directory: str, edit: Edit) -> EditPlan:
    """Return the effect of an edit on the present file, or raise `UsageError` if it has none."""
    return edit_content(read_content(directory, edit.path), edit)


def edit_content(before: str, edit: Edit) -> EditPlan:
    """Return the effect of an edit on a file's text, or raise `UsageError` if it has none."""
    newline = "\r\n" if "\r\n" in before else "\n"
    text, old = edit.text.replace("\n", newline), edit.old.replace("\n", newline)
    if old and (count := before.count(old)) != 1:
        raise UsageError(
            f"{edit.path} has the old passage {count} times", "quote one that it has exactly once"
        )
    after = before.replace(old, text) if old else before
    if not old and f"{newline}{text.strip()}{newline}" not in f"{newline}{before}{newline}":
        after += newline * (before[-1:] not in ("", "\n")) + text.rstrip() + newline
    lines = list(difflib.unified_diff(_split_lines(before), _split_lines(after), lineterm=""))[2:]
    if not lines:
        raise UsageError(f"{edit.path} already has this text", "no change is needed")
    added, removed = (sum(line[0] == sign for line in lines) for sign in "+-")
    heading = f"{edit.path}: {format_count(added, 'line')} added, {removed} removed"
    diff = re.sub(_HIDDEN, lambda match: f"<{ord(match[0]):x}>", "\n".join([heading, *lines]))
    if len(diff.encode()) > MAX_DIFF_BYTES:
        raise UsageError(f"the diff exceeds {MAX_DIFF_BYTES:,} bytes", "propose a smaller change")
    return EditPlan(before, after, diff)


def _split_lines(content: str) -> list[str]:
    return content.replace("\r\n", "\n").removesuffix("\n").split("\n") if content else []


def check_text(edit: Edit) -> None:
    """Raise `UsageError` if an edit is too large, or has a character that a person cannot see."""
    if max(map(len, edit)) > MAX_DIFF_BYTES:
        raise UsageError(f"the change exceeds {MAX_DIFF_BYTES:,} bytes", "propose a smaller one")
    if hidden := re.search(_HIDDEN, re.sub(_JOINER, "", f"{edit.path} {edit.text}")):
        raise UsageError(f"the change has the hidden character U+{ord(hidden[0]):04X}", "remove it")


def check_edit(config: AgentConfig, edit: Edit) -> EditPlan:
    """Return the same as `plan_edit`, or raise `UsageError` if the edit is not allowed."""
    check_text(edit)
    _check_path(config, edit.path)
    plan = plan_edit(config.directory, edit)
    if _list_settings(plan.before) != _list_settings(plan.after):
        raise UsageError(
            "only `name` and `description` can be changed in the front matter",
            "write each on one line between two lines of ---, and leave other fields to the owner",
        )
    commands = set(re.findall(_COMMAND, plan.after)) - set(re.findall(_COMMAND, plan.before))
    if commands and edit.path not in INSTRUCTION_FILES:
        raise UsageError("a command that is marked with ! would run by itself", "remove the !")
    max_bytes = MAX_CHECKLIST_BYTES if edit.path == CHECKLIST_FILE else MAX_FILE_BYTES
    if len(plan.after.encode()) > max(max_bytes, len(plan.before.encode())):
        raise UsageError(f"{edit.path} would exceed {max_bytes:,} bytes", "shorten it first")
    _check_prompt(config, edit.path, plan.before, plan.after)
    return plan


def _check_prompt(config: AgentConfig, path: str, previous: str, content: str) -> None:
    """Raise `UsageError` if a file's new content would give a model more or less than that."""
    from peer.agents.workspace.reader import Workspace

    before = Workspace(config.directory)
    after = Workspace(config.directory, {path: content})
    # The agent may have written the imported file, which the diff does not show.
    if imported := set(after.sources) - set(before.sources):
        raise UsageError(f"the change would import {min(imported)}", "propose the text itself")
    if not config.engines or path == CHECKLIST_FILE:
        return
    is_longer = len(content) > len(previous)
    known = {omission.subject for omission in before.omissions} - {path if is_longer else ""}
    for omission in after.omissions:
        is_order = omission.subject in (path, *before.instructions, *before.skills)
        if is_order and omission.subject not in known:
            problem = f"with this change, {omission.subject} {omission.problem}"
            raise UsageError(problem, omission.remedy)


def _check_path(config: AgentConfig, path: str) -> None:
    from peer.agents.workspace.reader import Workspace

    if path in INSTRUCTION_FILES or re.fullmatch(_NEW_SKILL, path):
        return
    if path == CHECKLIST_FILE:
        if not read_checklist(config.directory):
            raise UsageError("a first checklist would start turns by itself", "add a routine")
        return
    workspace = Workspace(config.directory)
    in_use = map(workspace.resolve, [*workspace.instructions, *workspace.skills])
    if not path.endswith(".md") or path not in in_use:
        raise UsageError(
            f"{path[:80]!r} is not an instruction file or a skill",
            f"name AGENTS.md, {SKILLS_FOLDER}/NAME/{SKILL_FILE}, agent.toml, or agents/NAME for a "
            "new agent, and write your notes yourself",
        )


def _list_settings(content: str) -> list[str]:
    """Return the lines that any program could take for front matter, except the plain fields."""
    header = re.match(r"(?s)[\s\ufeff]*---(.*?)(?:\n---\r?\n|\Z)", content)
    lines = re.sub(_PLAIN_FIELD, "", f"---{header[1]}").splitlines() if header else []
    return [line for line in lines if line.strip() not in ("", "---")]
