"""Use any command that takes a prompt and prints an answer as an engine (`engines.NAME`).

The prompt replaces `{prompt}` in the command, or is appended as the last argument. The answer is
the command's stdout. If that is one JSON object, the answer is its field `result`, `response`,
`answer`, `text` or `output`. Without any of these, the field `question` is a question for the
task's submitter; it may also be the last line after others.

Many programs exit with status 0 after an error, so empty output, a JSON error and a lone error line
are failures too.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path

from peer.platform.shell import split_command
from peer.sandbox.launch import Launch, launch_in_sandbox
from peer.worker.engines.base import Engine, EngineEvent, Turn
from peer.worker.engines.error_kinds import classify_message, classify_status, select_cause
from peer.worker.engines.event_fields import Json, clean_text, parse_object, read_object, read_text

_ANSWER_KEYS = ("result", "response", "answer", "text", "output")
_ERROR_TYPES = ("error", "turn.failed")
_ERROR_LINE = re.compile(r"\W{0,3}(?:API )?(?:Error|ERROR|error): .+")
_CAUSE_LINES = 3  # Earlier lines of stdout are the agent's own words.
MAX_OUTPUT_CHARS = 8 * 1024 * 1024  # Only the end of a longer output is kept.
MAX_ARGUMENT_BYTES = 100_000  # Linux allows 128 KiB per argument.
_LONG_PROMPT = (
    "Your task is too long for a command line. Read all of it from standard input or from the file"
    " {}, and do it."
)


class CommandEngine:
    """The `Engine` for a configured command, which is run once per turn.

    The command has no session of its own, so each later turn resends the earlier prompts that this
    engine was given, followed by the new one. The command's earlier answers are not resent.
    """

    accepts_live_input = False
    has_task_tools = False

    def __init__(self, command: str, built_in: Mapping[str, Engine] | None = None) -> None:
        """Parse the configured command.

        Args:
            command: The command line from the settings.
            built_in: The built-in engines by executable name. If the command runs one of them, its
                rules for API keys apply.
        """
        self.arguments: Sequence[str] = [
            os.path.expanduser(word) for word in split_command(command)
        ]
        self.program = self.arguments[0]
        self._built_in = (built_in or {}).get(os.path.basename(self.program))
        self.paid_keys = self._built_in.paid_keys if self._built_in else ()
        self.install_hint = f"the program {self.program} was not found"
        self.login_command = ""
        self._prompt = ""
        self._stdin = ""
        self._output_lines = deque[str]()
        self._output_chars = 0

    def launch(self, turn: Turn) -> Launch:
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

    def _prepare_argument(self, turn: Turn) -> str:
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

    def login_environment(self) -> dict[str, str]:
        """Return no variables, because the user lists a command's secrets in `work.secrets`."""
        return {}

    def uses_custom_endpoint(self) -> bool:
        """Return True, unless the command runs a built-in engine with its default provider."""
        return self._built_in is None or self._built_in.uses_custom_endpoint()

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

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the answer, question or error in the command's output."""
        text = "\n".join(self._output_lines).removeprefix("\ufeff").strip()
        document = parse_object(text) or _parse_last_event(text)
        if error := _find_error(document):
            return error
        if exit_code or _ERROR_LINE.fullmatch(text):
            cause = select_cause(text.splitlines()[-_CAUSE_LINES:])
            error_text = f"the agent exited with code {exit_code}: {cause}".removesuffix(": ")
            return EngineEvent(error=error_text, error_kind=classify_message(cause))
        answers = [read_text(document[name]).strip() for name in _ANSWER_KEYS if name in document]
        question = document.get("question")
        if not any(answers) and isinstance(question, str) and question.strip():
            return EngineEvent(question=question)
        if answer := next(filter(None, answers or [text]), ""):
            return EngineEvent(answer=answer)
        return EngineEvent(error="the agent exited without a result")


def _parse_last_event(text: str) -> Json:
    """Return the last line of an output if it is a question, or the end of a stream of events."""
    event = parse_object(text.rpartition("\n")[2])
    is_final = event.keys() == {"question"} or event.get("type") in ("result", *_ERROR_TYPES)
    return event if is_final else {}


def _find_error(document: Json) -> EngineEvent | None:
    """Return the error that a command reports as JSON, if any."""
    error = document.get("error")
    is_error = document.get("is_error") is True or document.get("status") == "error"
    if not (error or is_error or document.get("type") in _ERROR_TYPES):
        return None
    details = read_object(error)
    texts = [details.get("message"), error, *map(document.get, ("message", *_ANSWER_KEYS))]
    message = next((text for text in texts if text and isinstance(text, str)), "")
    status = details.get("code") or details.get("status") or document.get("api_error_status")
    # The whole error is classified, because its type or code may say more than its message.
    kind = classify_status(status) or classify_message(read_text(error))
    if kind == "usage_limit" and details:  # Another field may hold the reset time.
        message = f"{message}\n{read_text(details)}".strip()
    return EngineEvent(error=message or read_text(error or document), error_kind=kind)
