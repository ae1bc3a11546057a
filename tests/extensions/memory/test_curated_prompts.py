"""The effect of conflicts and edits on the insights that enter prompts."""

from __future__ import annotations

from typing import Any

import pytest

from peer.kernel.base.caller import Caller
from peer.knowledge.insights.curation import editing
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Insight, InsightSource, InsightTriggers, Retraction
from soma_protocol.records import replace
from tests.support.insights import SHOP, network, note, publish
from tests.support.network import Network
from tests.support.selection import select

__all__ = ["network"]

OLD_PORT = "The staging database listens on port 5432."
NEW_PORT = "The staging database listens on port 6543 since the move."
ERROR = "OperationalError: database is locked"
LESSON = note("Stop the watcher first.", topics=("db",), triggers=InsightTriggers(errors=(ERROR,)))


def list_conflicts(network: Network, **event: Any) -> dict[str, list[str | None]]:
    entries = select(network, "", **(event or {"is_start": True})).entries
    return {entry.insight.id: [caveat.other for caveat in entry.caveats] for entry in entries}


def test_conflicting_insights_name_each_other_until_one_is_retracted(network: Network) -> None:
    old = publish(network, "ben", note(OLD_PORT))
    new = publish(network, "cy", note(NEW_PORT))
    assert list_conflicts(network) == {old: [new], new: [old]}
    publish(network, "ben", Retraction(), re=old)
    assert list_conflicts(network) == {new: []}


def test_conflict_is_marked_although_the_other_insight_is_not_triggered(network: Network) -> None:
    old = publish(network, "ben", replace(LESSON, text=OLD_PORT))
    new = publish(network, "cy", note(NEW_PORT))
    assert list_conflicts(network, error=ERROR) == {old: [new]}
    assert new[:8] in select(network, error=ERROR).text


@pytest.mark.parametrize(
    ("author", "other"),
    [
        ("eve", note(NEW_PORT)),
        ("cy", note(NEW_PORT, squad="dev", topics=("local",))),
        ("cy", Insight(text=NEW_PORT, repository=f"{SHOP}2")),
    ],
)
def test_unusable_insight_casts_no_doubt(network: Network, author: str, other: Insight) -> None:
    """CURATE-2."""
    old = publish(network, "ben", note(OLD_PORT))
    publish(network, author, other)
    assert list_conflicts(network) == {old: []}


def test_rules_for_different_directories_do_not_conflict(network: Network) -> None:
    old = publish(network, "ben", note(OLD_PORT, triggers=InsightTriggers(paths=("api/**",))))
    publish(network, "cy", note(NEW_PORT, triggers=InsightTriggers(paths=("web/**",))))
    assert list_conflicts(network, paths=["api/db.py"]) == {old: []}


def test_edit_keeps_the_triggers_and_its_retraction_revives_nothing(network: Network) -> None:
    """CURATE-4."""
    ann = network.peers["ann"]
    old = publish(network, "ann/claude", LESSON)
    [new] = editing.edit_insight(ann, old, "Stop the indexer.").ids
    [entry] = select(network, "", error=ERROR).entries
    assert entry.insight.body == replace(LESSON, text="Stop the indexer.", supersedes=(old,))
    with pytest.raises(UsageError):
        editing.edit_insight(ann, old, "Stop the server.")
    editing.retract_versions(ann, new, "")
    assert select(network, "", error=ERROR).ids == []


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
