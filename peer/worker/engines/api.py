"""The engine for pay-per-token model APIs. It runs `peer.worker.api_agent` as its program."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence

from peer.core.providers import Provider
from peer.core.version import python_command
from peer.sandbox.launch import Launch
from peer.worker.engines.base import EngineEvent, Turn
from peer.worker.engines.driver import decode_event


class ApiEngine:
    """The `Engine` for model APIs. Its agent has the task's MCP tools, but no files or shell."""

    program = sys.executable
    install_hint = "allow pay-per-token usage with `peer config set api.paid yes`"
    login_command = "peer config set api.key FILE"
    accepts_live_input = False
    has_task_tools = True
    arguments: Sequence[str] = ()
    paid_keys: Sequence[str] = ()

    def __init__(self, provider: Provider) -> None:
        self._api = provider

    def launch(self, turn: Turn) -> Launch:
        """Return the command for one turn of the API agent, which needs no sandbox."""
        job = {
            "log": os.path.join(os.path.dirname(turn.folder), f"{turn.session}.jsonl"),
            "model": turn.model,
            "server": [*turn.server],
            "micro_usd": turn.budget_micro_usd,
            "tools": not turn.schema,
            "session": turn.session,
            "api": {
                name: getattr(self._api, name) for name in ("url", "shape", "key", "model", "price")
            },
        }
        command = [*python_command("peer.worker.api_agent"), json.dumps(job)]
        return Launch(command, os.path.dirname(turn.folder), turn.program_environment())

    def login_environment(self) -> dict[str, str]:
        """Return the environment variables that the API agent needs to reach its model."""
        return {name: value for name, value in os.environ.items() if name == self._api.key}

    def uses_custom_endpoint(self) -> bool:
        """Return True, because the user always configures this engine's URL."""
        return True

    def encode_input(self, text: str) -> str:
        """Return a prompt or note in the form that the API agent reads from stdin."""
        return text

    def parse_line(self, line: str) -> EngineEvent:
        """Convert one line of output from the API agent into an event."""
        return decode_event(line)

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the error event for an exit of the API agent in the middle of a turn."""
        return EngineEvent(error=f"the agent exited with code {exit_code} without a result")
