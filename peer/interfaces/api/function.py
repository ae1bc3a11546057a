"""Call an agent's Python function. A turn passes `--call FILE:FUNCTION` to `peer.__main__`.

It presents a turn to a function, as `peer mcp` does to an engine.
The function's return value is written to stdout. Anything that it prints goes to the log.
"""

from __future__ import annotations

import os
import sys

from peer.agents.briefing.models import decode_briefing
from peer.agents.connections.results import CallPendingError
from peer.agents.turn import RestrictedTurn, Turn, load_function
from peer.home.caller import TURN_VARIABLE
from peer.interfaces.api.peer import Peer


def call_function(reference: str) -> None:
    """Run the function that `FILE:FUNCTION` names on the turn in the environment."""
    with open(os.environ[TURN_VARIABLE], "rb") as file:
        briefing = decode_briefing(file.read())
    with open(os.dup(1), "w", encoding="utf-8", errors="replace") as stdout:
        os.dup2(2, 1)
        if briefing.is_restricted:
            restricted = RestrictedTurn(briefing, sys.stdin.buffer.read().decode())
            stdout.write(restricted.run(load_function(reference, os.getcwd())))
            return
        with Peer.open() as peer:
            turn = Turn(peer, briefing, sys.stdin.buffer.read().decode())
            try:
                text = load_function(reference, os.getcwd())(turn)
            except CallPendingError as error:  # The turn then waits for that call.
                raise SystemExit(error.exit_code) from None
        stdout.write("" if text is None else str(text))
