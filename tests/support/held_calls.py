"""An agent whose calls to a shop wait for its owner."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from peer import CallPendingError, Peer, Turn
from peer.agents.turn import run_turn_in_process
from tests.support.agent_machines import Machine, create_laptop
from tests.support.turns import AcceptingService


def create_shop(
    base: Path, monkeypatch: pytest.MonkeyPatch, url: str = "https://shop.test"
) -> Machine:
    """Return a laptop with the agent `clerk` and its connection `shop`. Commands run in process."""
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    machine = create_laptop(base, monkeypatch)
    add_clerk(machine, "clerk", url)
    return machine


def add_clerk(machine: Machine, name: str, url: str = "https://shop.test") -> None:
    """Add an agent that has the connection `shop`."""
    (machine.base / name).mkdir()
    (machine.base / name / "agent.toml").write_text(f'connections.shop.url = "{url}"\n')
    machine.add_agent(name)


def hold_calls(
    machine: Machine,
    bodies: Sequence[Any],
    reason: str = "",
    target: str = "POST /refunds",
    name: str = "clerk",
) -> list[str]:
    """Let an agent make some calls for a new request, and return the IDs of their approvals."""

    def make_calls(turn: Turn) -> None:
        for data in bodies[:-1]:
            with suppress(CallPendingError):
                turn.call("shop", *target.split(), data=data, reason=reason)
        turn.call("shop", *target.split(), data=bodies[-1], reason=reason)

    known_ids = [row["id"] for row in machine("approve", "--json").json]
    machine("send", name, "Refund the order.", "--kind", "question")
    machine("tick")
    with machine.open(name) as agent:
        turn = run_turn_in_process(agent, make_calls, Peer.from_local, lambda _: AcceptingService())
    assert turn is not None
    assert not turn.error
    machine("tick")
    return [row["id"] for row in machine("approve", "--json").json if row["id"] not in known_ids]


def hold_call(machine: Machine, data: Any, reason: str = "") -> str:
    """Let the clerk make a call for a new request, and return the ID of its approval."""
    [id] = hold_calls(machine, [data], reason)
    return id
