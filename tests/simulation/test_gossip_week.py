"""Reputation alone gets the facts of three clusters to the agents that need them, despite liars."""

from __future__ import annotations

import pytest

from peer.knowledge.reputation.scores import ReputationScorer
from soma_protocol.reputation import Reputation
from tests.support.gossip_week import GossipWeek

# A week takes about five CPU minutes, and the slow tier has more processes than cores.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.mark.parametrize("seed", range(1, 11))
def test_needed_facts_arrive_and_lies_do_not_on_the_last_day(seed: int) -> None:
    """TRUST-5, RECALL-101."""
    last_day = GossipWeek(seed).run()[-1]
    assert last_day.is_success, last_day


def test_week_fails_without_gossip() -> None:
    last_day = GossipWeek(1).run(is_linked=False)[-1]
    assert not last_day.is_success, last_day


def test_week_fails_without_reputation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReputationScorer, "get_reputation", lambda *_: Reputation())
    monkeypatch.setattr(ReputationScorer, "is_discredited", lambda *_: False)
    last_day = GossipWeek(1).run()[-1]
    assert not last_day.is_success, last_day
