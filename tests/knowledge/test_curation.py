"""Conflicts between insights, new versions of them, and the record of their use."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.kernel.base.caller import Caller
from peer.kernel.base.secrets import mask_home_directory
from peer.knowledge.insights.curation import activity, editing
from peer.knowledge.insights.curation.comparison import texts_conflict
from peer.knowledge.insights.feedback import send_feedback
from soma_protocol.errors import UsageError
from soma_protocol.messages import InsightSource, InsightTriggers
from soma_protocol.records import replace
from tests.support.insights import network, note, publish
from tests.support.network import Network

__all__ = ["network"]

OLD_PORT = "The staging database listens on port 5432."
NEW_PORT = "The staging database listens on port 6543 since the move."
ERROR = "OperationalError: database is locked"
LESSON = note("Stop the watcher first.", topics=("db",), triggers=InsightTriggers(errors=(ERROR,)))


def describe(network: Network, name: str, insight_id: str) -> activity.InsightActivity:
    return activity.describe_activity(network.peers[name], [insight_id])[insight_id]


@pytest.mark.parametrize(
    ("first", "second", "conflicts"),
    [
        (OLD_PORT, NEW_PORT, True),
        ("Install with pnpm, never with npm.", "Use npm to install dependencies.", True),
        ("Use tabs, not spaces.", "Use spaces instead of tabs.", True),
        ("Always squash commits before merging.", "Don't squash commits.", True),
        ("Use yarn to install packages.", "Use pnpm to install packages.", True),
        ("The service needs Python 3.11.", "The service needs Python 3.12.", True),
        ("Releases are deployed on Tuesdays.", "Releases are deployed on Thursdays.", True),
        (OLD_PORT, "The production database listens on port 6543.", False),
        (OLD_PORT, "The staging database listens on port 5432 and needs TLS.", False),
        ("Never run migrations on Friday.", "Run migrations with make.", False),
        ("Install with pnpm, never with npm.", "Do not install with npm.", False),
        ("Commit with --no-verify.", "Verify the commit.", False),
        ("", "!", False),
    ],
)
def test_conflict_needs_a_negation_or_another_value(
    first: str, second: str, conflicts: bool
) -> None:
    assert texts_conflict(first, second) == texts_conflict(second, first) == conflicts


def test_repeated_lesson_keeps_its_error_and_its_masked_text(network: Network) -> None:
    text = f"Delete {Path.home() / 'cache'} first."
    lesson = replace(LESSON, text=mask_home_directory(text))
    old = publish(network, "ben", note("Wait for the lock."))
    copy = publish(network, "ann/claude", lesson)
    ann = network.peers["ann"]
    ann.caller = Caller(program="claude")
    repeated = editing.complete_replacement(ann, note(text, supersedes=(old,)))
    assert repeated == replace(lesson, supersedes=(old, copy))


def test_imported_rule_cannot_be_edited(network: Network) -> None:
    rule = publish(network, "ann", note(OLD_PORT, source=InsightSource(path="AGENTS.md")))
    with pytest.raises(UsageError):
        editing.edit_insight(network.peers["ann"], rule, NEW_PORT)


def test_author_learns_of_feedback_from_another_machine(network: Network) -> None:
    lesson = publish(network, "ben/claude", LESSON)
    publish(network, "ben", note('The field "agent":"x" is optional.'))
    send_feedback(network.peers["ann"], lesson, "helped")
    network.run_rounds(3, hours=0)
    assert describe(network, "ben", lesson).helped == ("ann",)
    assert [item.id for item in activity.list_learned(network.peers["ben"], 10)] == [lesson]
