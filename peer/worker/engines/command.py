"""Use any command that takes a prompt and prints an answer as an engine (`engines.NAME`).

The prompt replaces `{prompt}` in the command, or is appended as the last argument. If the command
prints one JSON object, the answer is its field `result`, `response`, `answer`, `text` or `output`.
Without any of these, the field `question` is a question for the task's submitter. The output
includes stderr, so a question may also be the last line after others.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence

from peer.platform.shell import split_command
from peer.sandbox.launch import Launch, launch_in_sandbox
from peer.worker.engines.base import Engine, EngineEvent, Turn

_ANSWER_KEYS = ("result", "response", "answer", "text", "output")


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
        self._output_lines: list[str] = []

    def launch(self, turn: Turn) -> Launch:
        """Return the command with the prompt inserted. It runs entirely in the sandbox, if any."""
        self._prompt = f"{self._prompt}\n\n{turn.prompt}" if turn.resumed else turn.prompt
        self._output_lines.clear()
        argv = [argument.replace("{prompt}", self._prompt) for argument in self.arguments]
        if argv == self.arguments:
            argv.append(self._prompt)
        if turn.sandbox is None:
            return Launch(argv, turn.folder, turn.program_environment())
        return launch_in_sandbox(turn.sandbox, argv, turn.login)

    def login_environment(self) -> dict[str, str]:
        """Return no variables, because the user lists a command's secrets in `work.secrets`."""
        return {}

    def uses_custom_endpoint(self) -> bool:
        """Return True, unless the command runs a built-in engine with its default provider."""
        return self._built_in is None or self._built_in.uses_custom_endpoint()

    def encode_input(self, text: str) -> str:
        """Return an empty string, because the prompt is passed as an argument."""
        return ""

    def parse_line(self, line: str) -> EngineEvent:
        """Record a line of output as part of the answer, and return it as a log event."""
        self._output_lines.append(line)
        return EngineEvent(text=line)

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the command's whole output as the answer, or an error for a non-zero exit code."""
        text = "\n".join(self._output_lines).strip()
        if exit_code:
            return EngineEvent(error=f"the agent exited with code {exit_code}: {text[-200:]}")
        document = _parse_object(text)
        last_object = _parse_object(text.rpartition("\n")[2])
        if not document and last_object.keys() == {"question"}:
            document = last_object
        answer = next((str(document[name]) for name in _ANSWER_KEYS if document.get(name)), "")
        question = document.get("question")
        if not answer and isinstance(question, str) and question.strip():
            # JSON can hold a lone surrogate, which cannot be stored.
            return EngineEvent(question=question.encode(errors="replace").decode())
        return EngineEvent(answer=answer or text)


def _parse_object(text: str) -> dict[str, object]:
    """Return the JSON object in `text`, or an empty one if `text` is anything else."""
    try:
        document = json.loads(text)
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}
