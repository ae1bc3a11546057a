"""A model that is paid by the token, over HTTP; its program is `peer.worker.api_agent`."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence

from peer.core import settings
from peer.core.version import python_command
from peer.sandbox.launch import Launch
from peer.worker.engines.base import EngineEvent, Turn
from soma_protocol.records import field_names


class ApiEngine:
    """See `Engine`. It has the tools of a task and no others: neither files nor a shell."""

    program = sys.executable
    install_hint = "`peer config set api.paid yes` lets tasks cost money by the token"
    login_command = "peer config set api.key FILE"
    accepts_live_input = False
    arguments: Sequence[str] = ()
    paid_keys: Sequence[str] = ()

    def __init__(self, api: settings.ApiSettings) -> None:
        self._api = api

    def launch(self, turn: Turn) -> Launch:
        """See `Engine.launch`. This agent runs no commands, so it needs no sandbox."""
        job = {
            "log": os.path.join(os.path.dirname(turn.folder), f"{turn.session}.jsonl"),
            "model": turn.model,
            "server": [*turn.server],
            "micros": turn.budget_micro_usd,
            "tools": not turn.schema,
            "session": turn.session,
            "api": {name: getattr(self._api, name) for name in field_names(self._api)},
        }
        command = [*python_command("peer.worker.api_agent"), json.dumps(job)]
        return Launch(command, os.path.dirname(turn.folder), turn.program_environment())

    def login_environment(self) -> dict[str, str]:
        """See `Engine.login_environment`."""
        return {name: value for name, value in os.environ.items() if name == self._api.key}

    def uses_custom_endpoint(self) -> bool:
        """See `Engine.uses_custom_endpoint`."""
        return True

    def encode_input(self, text: str) -> str:
        """See `Engine.said`."""
        return text

    def parse_line(self, line: str) -> EngineEvent:
        """See `Engine.hear`."""
        try:
            return EngineEvent(**json.loads(line))
        except (TypeError, ValueError):
            return EngineEvent(text=line)

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """See `Engine.last`."""
        return EngineEvent(error=f"it ended with {exit_code}, without a result")
