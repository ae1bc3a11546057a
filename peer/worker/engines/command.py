"""Any program that takes a prompt and prints an answer: a line of the settings names it.

The prompt takes the place of `{prompt}`, or stands behind everything else. Where the program prints
one JSON object, the answer is its member `result`, `response`, `answer`, `text` or `output`.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from shlex import split

from peer.sandbox.launch import Launch, launch_in_sandbox
from peer.worker.engines.base import Engine, EngineEvent, Turn

_ANSWER_KEYS = ("result", "response", "answer", "text", "output")


class CommandEngine:
    """See `Engine`. It has no sessions, so it begins anew where another program would go on."""

    accepts_live_input = False

    def __init__(self, command: str, built_in: Mapping[str, Engine] | None = None) -> None:
        """`built_in`: the built-in engines by program, whose rules for API keys also apply here."""
        self.arguments: Sequence[str] = [os.path.expanduser(word) for word in split(command)]
        self.program = self.arguments[0]
        self._built_in = (built_in or {}).get(os.path.basename(self.program))
        self.paid_keys = self._built_in.paid_keys if self._built_in else ()
        self.install_hint = f"no program {self.program} is found"
        self.login_command = ""
        self._prompt = ""
        self._output_lines: list[str] = []

    def launch(self, turn: Turn) -> Launch:
        """See `Engine.launch`. The whole program runs in the sandbox, including its login."""
        self._prompt = f"{self._prompt}\n\n{turn.prompt}" if turn.resumed else turn.prompt
        self._output_lines.clear()
        words = [word.replace("{prompt}", self._prompt) for word in self.arguments]
        if words == self.arguments:
            words.append(self._prompt)
        if turn.sandbox is None:
            return Launch(words, turn.folder, turn.program_environment())
        return launch_in_sandbox(turn.sandbox, words, turn.login)

    def login_environment(self) -> dict[str, str]:
        """See `Engine.login_environment`. The owner names these variables in `work.secrets`."""
        return {}

    def uses_custom_endpoint(self) -> bool:
        """See `Engine.uses_custom_endpoint`."""
        return self._built_in is None or self._built_in.uses_custom_endpoint()

    def encode_input(self, text: str) -> str:
        """See `Engine.said`."""
        return ""

    def parse_line(self, line: str) -> EngineEvent:
        """See `Engine.hear`."""
        self._output_lines.append(line)
        return EngineEvent(text=line)

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """All lines together are the answer."""
        text = "\n".join(self._output_lines).strip()
        if exit_code:
            return EngineEvent(error=f"it ended with {exit_code}: {text[-200:]}")
        try:
            said = json.loads(text)
        except ValueError:
            return EngineEvent(answer=text)
        if isinstance(said, dict):
            text = next((str(said[name]) for name in _ANSWER_KEYS if said.get(name)), text)
        return EngineEvent(answer=text)
