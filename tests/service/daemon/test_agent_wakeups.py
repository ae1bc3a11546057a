"""Tests of the reasons for which a daemon ticks the agents that it hosts."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from peer import Turn
from peer.interfaces.api.turn import run_turn_in_process
from peer.service.daemon import agents
from tests.support.agent_machines import create_laptop


@pytest.mark.costly
def test_waiting_agent_is_woken_if_its_teammate_pauses_after_its_last_tick(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cause_kinds: list[str] = []

    def ask_stock(turn: Turn) -> str:
        cause_kinds.extend(cause["kind"] for cause in turn.briefing.causes)
        turn.ask("stock", "How many kettles are left?")
        return "Waiting."

    monkeypatch.setattr(agents, "POLL_INTERVAL_MS", 0)
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.add_agent("lead")
    laptop.add_agent("stock")
    laptop("send", "lead", "Count the kettles.")
    laptop("tick")
    with (
        laptop.open("kay") as host,
        laptop.open("lead") as lead,
        closing(agents.HostedAgents(host)) as hosted,
    ):
        run_turn_in_process(lead, ask_stock)
        hosted.tick_due()
        run_turn_in_process(lead, ask_stock)
        assert cause_kinds == ["message"]

        shutil.rmtree(laptop.base / "stock")
        laptop("tick", "--as", "stock")
        hosted.tick_due()
        run_turn_in_process(lead, ask_stock)
        assert cause_kinds == ["message", "silence"]

        laptop("agent", "pause", "lead")
        hosted.tick_due()
        assert not hosted.tick_due(), "paused agents keep waking each other"
