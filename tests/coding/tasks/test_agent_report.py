"""The turns of agents in the report."""

from __future__ import annotations

import pytest

from peer.coding.tasks.views.report import build_report
from soma_protocol import HOUR_MS
from tests.agents.conftest import make_team
from tests.support.agents.turn_helpers import ask, make_paid_team
from tests.support.turns import OWNER

__all__ = ["make_team"]


@pytest.mark.costly
def test_report_counts_the_turns_of_its_period_and_their_cost(make_team) -> None:
    team = make_paid_team(make_team, "research", "writing")
    ask(team)
    ask(team)
    report = build_report(team[OWNER], 24)
    assert [(row["name"], row["turns"], row["cost"]) for row in report.agents] == [
        ("research", 2, 2.0)
    ]
    assert (report.cost, report.tokens) == (2.0, 200)
    assert "2 turns" in next(report.lines())
    team.run(step_ms=2 * HOUR_MS)
    assert build_report(team[OWNER], 1).agents == ()
