"""Use any command that takes a prompt and prints an answer as an engine (`engines.NAME`).

The prompt replaces `{prompt}` in the command, or is appended as the last argument. The answer is
the command's stdout. If that is one JSON object, the answer is its field `result`, `response`,
`answer`, `text` or `output`. Without any of these, the field `question` is a question for the
task's submitter; it may also be the last line after others. The field `commit_message` proposes the
message for the answer's commit.

The object `{"result": ...}` takes the place of the tool `finish`. The other forms, and an event
with a `type`, are wrappers that programs put around any last message.

Many programs exit with status 0 after an error, so empty output, a JSON error, a lone error message
and a lone notice of a usage limit are failures too.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path

from peer.engines.interface.engine import Engine, EngineEvent, EngineRequest
from peer.engines.interface.error_kinds import (
    MAX_MESSAGE_CHARS,
    classify_message,
    classify_status,
    is_engine_notice,
    select_cause,
)
from peer.engines.json_fields import (
    Json,
    clean_text,
    has_early_stop,
    parse_object,
    read_object,
    read_text,
)
from peer.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.home.text import trim_text
from peer.platform.programs import MAX_ARGUMENT_BYTES
from peer.platform.shell import split_command

_ANSWER_KEYS = ("result", "response", "answer", "text", "output")
_ERROR_TYPES = ("error", "turn.failed")
_FINAL_TYPES = ("result", *_ERROR_TYPES)
_STATUS_KEYS = ("code", "status", "status_code", "statusCode", "api_error_status")
_ENVELOPE_KEYS = {"response", "error", "errors", "question", "stats", "usage", "session_id"}
# An error line, which only a stack trace or a hint may follow, or a Python traceback.
_ERROR_OUTPUT = re.compile(
    r"(?:\W{0,3}(?:(?:API |Fatal )?(?:Error|ERROR|error)|FATAL|fatal|\w+\.\w+Error): |\[ERROR\] ).+"
    r"(?:\n+(?:[ \t]+at |(?:Run|Try|Use|See|Usage:|Please|Hint:|hint:|Error:) ).*){0,50}"
    r"|Traceback \(most recent call last\):(?:\n .*)+\n.+"
)
_CAUSE_LINES = 3  # Earlier lines of stdout are the agent's own words.
MAX_OUTPUT_CHARS = 8 * 1024 * 1024  # Only the end of a longer output is kept.
_LONG_PROMPT = (
    "Your task is too long for a command line. Read all of it from standard input or from the file"
    " {}, and do it."
)


class CommandEngine(Engine):
    """The `Engine` for a configured command, which is run once per turn.

    The command has no session of its own, so each later turn resends the earlier prompts that this
    engine was given, followed by the new one. The command's earlier answers are not resent.
    """

    accepts_live_input = False
    has_task_tools = False
    reports_cost = False

    def __init__(self, command: str, built_in: Mapping[str, Engine] | None = None) -> None:
        """Parse the configured command.

        Args:
            command: The command line from the settings.
            built_in: The built-in engines by executable name. If the command runs one of them, its
                rules for API keys and mentions apply.
        """
        self.arguments: Sequence[str] = [
            os.path.expanduser(word) for word in split_command(command)
        ]
        self.program = self.arguments[0]
        self._built_in = (built_in or {}).get(os.path.basename(self.program))
        # A wrapper such as `env`, `npx` or `sh -c` may start the program.
        words = re.findall(r"[a-z]+", command)
        self._mentioned = [engine for name, engine in (built_in or {}).items() if name in words]
        self.paid_keys = self._built_in.paid_keys if self._built_in else ()
        self.install_hint = f"the program {self.program} was not found"
        self._prompt = ""
        self._stdin = ""
        self._output_lines = deque[str]()
        self._output_chars = 0

    def launch(self, turn: EngineRequest) -> Launch:
        """Return the command with the prompt inserted. It runs entirely in the sandbox, if any."""
        self._prompt = f"{self._prompt}\n\n{turn.prompt}" if turn.resumed else turn.prompt
        self._output_lines.clear()
        self._output_chars = 0
        prompt = self._prepare_argument(turn)
        argv = [argument.replace("{prompt}", prompt) for argument in self.arguments]
        if not any("{prompt}" in argument for argument in self.arguments):
            argv.append(prompt)
        if turn.sandbox is None:
            return Launch(argv, turn.folder, turn.program_environment())
        return launch_in_sandbox(turn.sandbox, argv, turn.login)

    def _prepare_argument(self, turn: EngineRequest) -> str:
        """Return the prompt in a form that the command cannot reject or take for an option."""
        data = self._prompt.replace("\0", "").encode(errors="replace")
        self._stdin = ""
        if len(data) > MAX_ARGUMENT_BYTES:
            path = Path(turn.inputs, "prompt.md")
            path.write_bytes(data)
            self._stdin = data.decode()
            return _LONG_PROMPT.format(path)
        # Not every program knows `--`, and it would not help where the prompt is an option's value.
        return f" {data.decode()}" if data.startswith(b"-") else data.decode()

    def uses_custom_endpoint(self) -> bool:
        """Return True, unless the command runs a built-in engine with its default provider."""
        return self._built_in is None or self._built_in.uses_custom_endpoint()

    def escape_mentions(self, text: str) -> str:
        """Escape the mentions of each agent program that the command names, and no others."""
        for engine in self._mentioned:
            text = engine.escape_argument(text)
        return text

    def encode_input(self, text: str) -> str:
        """Return the prompt if it is too long for an argument, or else an empty string."""
        return self._stdin

    def parse_line(self, line: str) -> EngineEvent:
        """Record a line of output as part of the answer, and return it as a log event."""
        self._output_lines.append(clean_text(line).removesuffix("\r"))
        self._output_chars += len(self._output_lines[-1]) + 1
        while self._output_chars > MAX_OUTPUT_CHARS and len(self._output_lines) > 1:
            self._output_chars -= len(self._output_lines.popleft()) + 1
        return EngineEvent(text=line)

    def has_final_output(self) -> bool:
        """Return whether the output so far ends with a JSON result. Plain text has no known end."""
        document = _parse_document(self._join_output().lstrip())
        if "type" in document:  # A stream's `error` may be followed by a retry.
            return document["type"] in ("result", "turn.failed")
        return any(map(document.get, ("result", "response", "answer", "question", "error")))

    def _join_output(self) -> str:
        return trim_text("\n".join(self._output_lines).removeprefix("\ufeff"))

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the answer, question or error in the command's output."""
        output = self._join_output()
        text = output.lstrip()
        document = _parse_document(text)
        if error := _find_error(document):
            return error
        is_error = len(text) <= MAX_MESSAGE_CHARS and _ERROR_OUTPUT.fullmatch(text)
        if exit_code or is_error or is_engine_notice(text):
            cause = select_cause(text.splitlines()[-_CAUSE_LINES:])
            error_text = f"the agent exited with code {exit_code}: {cause}".removesuffix(": ")
            return EngineEvent(error=error_text, error_kind=classify_message(cause))
        answers = [read_text(document[name]).strip() for name in _ANSWER_KEYS if name in document]
        question = document.get("question")
        if not any(answers) and isinstance(question, str) and question.strip():
            return EngineEvent(question=question)
        plain = output if "\n" in text else text  # Indentation relates a line to the others.
        if answer := next(filter(None, answers or [plain]), ""):
            message = document.get("commit_message")
            return EngineEvent(
                answer=answer,
                commit_message=message if isinstance(message, str) else "",
                is_submitted="result" in document and "type" not in document,
                is_cut_off=has_early_stop(document),
            )
        return EngineEvent(error="the agent exited without a result")


def _parse_document(text: str) -> Json:
    """Return the JSON object that is the outcome in a command's output, or an empty one."""
    if document := parse_object(text):
        return document
    if text.startswith("["):  # Some programs print all of their events as one array.
        events = parse_object(f'{{"events": {text}}}').get("events")
        event = read_object(events[-1]) if isinstance(events, list) and events else {}
        if event.get("type") in _FINAL_TYPES:
            return event
    # An object after other lines may be part of an answer, so it must look like a program's.
    event = parse_object(text[text.rfind("\n{") + 1 :])
    is_envelope = "type" not in event and event.keys() <= _ENVELOPE_KEYS
    is_final = is_envelope and bool(event.keys() & {"response", "error", "question"})
    is_final = is_final or event.keys() - {"commit_message"} == {"result"}
    return event if is_final or event.get("type") in _FINAL_TYPES else {}


def _find_error(document: Json) -> EngineEvent | None:
    """Return the error that a command reports as JSON, if any."""
    error = document.get("error")
    is_error = (
        True in (document.get("is_error"), document.get("isError"))
        or document.get("type") in _ERROR_TYPES
        or read_text(document.get("subtype")).startswith("error")
        or read_text(document.get("status")).lower() in ("error", "failed", "failure")
        or document.get("success") is False
    )
    if not error and document.keys() <= _ENVELOPE_KEYS and not any(map(document.get, _ANSWER_KEYS)):
        error = document.get("errors")
    if not (error or is_error):
        return None
    details = read_object(error)
    texts = [details.get("message"), error, *map(document.get, ("message", *_ANSWER_KEYS))]
    message = next((text for text in texts if text and isinstance(text, str)), "")
    statuses = [part.get(name) for part in (details, document) for name in _STATUS_KEYS]
    kinds = [kind for kind in map(classify_status, statuses) if kind]
    # The whole error is classified, because its type or code may say more than its message.
    kind = kinds[0] if kinds else classify_message(f"{read_text(error)}\n{message}")
    if kind == "usage_limit":  # Another field may hold the reset time.
        message = f"{message}\n{read_text(document)}".strip()
    return EngineEvent(error=message or read_text(error or document), error_kind=kind)
