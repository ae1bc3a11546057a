"""The effect of conflicts and edits on the insights that enter prompts."""

from __future__ import annotations

import pytest

from peer.home.caller import Caller
from peer.knowledge.insights.curation import editing
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import InsightSource, InsightTriggers
from soma_protocol.records import replace
from tests.support.insights import network, note, publish
from tests.support.network import Network
from tests.support.selection import select

__all__ = ["network"]

ERROR = "OperationalError: database is locked"
LESSON = note("Stop the watcher first.", topics=("db",), triggers=InsightTriggers(errors=(ERROR,)))


@pytest.mark.costly
def test_edit_keeps_the_triggers_and_its_retraction_revives_nothing(network: Network) -> None:
    """INJECT-4."""
    ann = network.peers["ann"]
    old = publish(network, "ann/claude", LESSON)
    [new] = editing.edit_insight(ann, old, "Stop the indexer.").ids
    [entry] = select(network, "", error=ERROR).entries
    assert entry.insight.body == replace(LESSON, text="Stop the indexer.", supersedes=(old,))
    with pytest.raises(UsageError):
        editing.edit_insight(ann, old, "Stop the server.")
    editing.retract_versions(ann, new, "")
    assert select(network, "", error=ERROR).ids == []


@pytest.mark.costly
def test_only_a_user_makes_a_lesson_standing(network: Network) -> None:
    ann = network.peers["ann"]
    old = publish(
        network, "ann/claude", replace(LESSON, source=InsightSource(is_agent_memory=True))
    )
    ann.caller = Caller(program="claude")
    with pytest.raises(HumanNeededError):
        editing.make_standing(ann, old)
    ann.caller = Caller()
    [new] = editing.make_standing(ann, old).ids
    [entry] = select(network, "second", is_start=True).entries
    assert (entry.insight.id, entry.is_convention) == (new, True)
