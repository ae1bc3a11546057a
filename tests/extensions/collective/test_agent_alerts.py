"""The alerts of agents in the summaries that other clusters receive."""

from __future__ import annotations

import pytest

from peer.extensions.collective.regions.summarize import build_summary
from tests.support.agents.linked_team import LinkedTeam


@pytest.mark.costly
@pytest.mark.parametrize("is_exported", [True, False])
def test_summary_counts_an_agents_alert_but_never_quotes_it(is_exported: bool) -> None:
    """SUM-9."""
    team = LinkedTeam("pia")
    team.configure("ada", exports_insights=is_exported)
    team.take_turn(
        "ada", "Hello", lambda turn: turn.alert("Our largest customer is leaving.", "critical")
    )
    summary = build_summary(team.lab.peers["to-plant"], for_export=True)
    assert (summary.totals.critical, summary.alerts) == (1, ())
