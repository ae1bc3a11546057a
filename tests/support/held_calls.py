"""An agent whose calls to a shop wait for its owner."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.agents.turn import run_turn_in_process
from tests.support.agent_machines import Machine, create_laptop
from tests.support.turns import AcceptingService


def create_shop(
    base: Path, monkeypatch: pytest.MonkeyPatch, url: str = "https://shop.test"
) -> Machine:
    """Return a laptop with the agent `clerk` and its connection `shop`. Commands run in process."""
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    machine = create_laptop(base, monkeypatch)
    (machine.base / "clerk").mkdir()
    (machine.base / "clerk/agent.toml").write_text(f'connections.shop.url = "{url}"\n')
    machine.add_agent("clerk")
    return machine


def hold_call(machine: Machine, data: Any, reason: str = "") -> str:
    """Let the clerk make a call for a new request, and return the ID of its approval."""
    known_ids = [row["id"] for row in machine("approve", "--json").json]
    machine("send", "clerk", "Refund the order.", "--kind", "question")
    machine("tick")
    with machine.open("clerk") as agent:
        turn = run_turn_in_process(
            agent,
            lambda turn: turn.call("shop", "POST", "/refunds", data=data, reason=reason),
            Peer.from_local,
            lambda _: AcceptingService(),
        )
    assert turn is not None
    assert not turn.error
    machine("tick")
    [id] = [row["id"] for row in machine("approve", "--json").json if row["id"] not in known_ids]
    return str(id)
