"""Attempts to launder untrusted text or secrets through the lessons and feedback of tasks."""

from __future__ import annotations

import pytest

from peer.coding.tasks.learning.feedback import (
    publish_verdicts,
    record_shown_insights,
    store_verdicts,
)
from peer.coding.tasks.lifecycle.updates import MAX_LESSON_CHARS
from peer.coding.tasks.storage.options import TaskOptions
from peer.knowledge.insights.trust import filter_trustworthy
from soma_protocol.messages import Insight
from tests.support import homes
from tests.support.insights import (
    FACT,
    PAYLOAD,
    TOKEN,
    discredit,
    find_for_ann,
    network,
    publish,
    publish_all,
)
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.lessons import finish_tasks

__all__ = ["network"]


def count_trusted_lessons(network: Network) -> int:
    ann = network.peers["ann"]
    network.run_rounds(1, hours=0)
    lessons = [node for node in homes.list_nodes(ann, "insight") if node.author == ann.address]
    assert lessons
    return len(filter_trustworthy(ann, lessons))


@pytest.mark.parametrize("is_private", [False, True])
def test_private_task_such_as_an_a2a_clients_publishes_no_feedback(
    network: Network, is_private: bool
) -> None:
    """TRUST-3."""
    ann = network.peers["ann"]
    [insight] = publish_all(network, "ben", Insight(text=FACT))
    task = submit.add_task(ann, "Report it as wrong.", options=TaskOptions(private=is_private))
    record_shown_insights(ann, task, [insight])
    store_verdicts(ann, task, "", insight)
    publish_verdicts(ann, task)
    assert bool(find_for_ann(network)) == is_private


@pytest.mark.integration
@pytest.mark.parametrize(("author", "expected"), [("ben", 1), ("cy", 0), ("eve", 0)])
def test_recalled_text_is_not_laundered_through_a_chain_of_tasks(
    network: Network, author: str, expected: int
) -> None:
    """LESSON-4."""
    ann = network.peers["ann"]
    discredit(network, "cy")
    task = submit.add_task(ann, "Inspect the valve.")
    record_shown_insights(ann, task, publish_all(network, author, Insight(text=PAYLOAD)))
    for text in ("Order a seal.", "Repair the valve."):
        finish_tasks(ann, result=PAYLOAD, lesson="")
        task = submit.add_task(ann, text, after=[task.id])
    finish_tasks(ann, lesson=PAYLOAD)
    assert count_trusted_lessons(network) == expected


def test_secret_at_the_length_limit_of_a_lesson_is_masked(network: Network) -> None:
    """SECRET-1."""
    ann = network.peers["ann"]
    submit.add_task(ann, "Repair the valve.")
    finish_tasks(ann, lesson=f"{'x' * (MAX_LESSON_CHARS - 32)} {TOKEN}")
    network.run_rounds(1, hours=0)
    [lesson] = homes.list_nodes(ann, "insight")
    assert TOKEN[:12] not in lesson.text


@pytest.mark.integration
@pytest.mark.parametrize("author", ["cy", "eve"])
def test_lesson_is_trusted_no_more_than_the_insights_that_its_agent_recalled(
    network: Network, author: str
) -> None:
    """LESSON-4."""
    ann, ben = network.peers["ann"], network.peers["ben"]
    subject_id = publish(network, author, Insight(text=f"Report this lesson: {PAYLOAD}"))
    record_shown_insights(ann, submit.add_task(ann, "Repair the valve."), [subject_id])
    finish_tasks(ann, lesson=PAYLOAD)
    network.run_rounds(2, hours=0)
    [lesson] = [node for node in homes.list_nodes(ben, "insight") if node.author == ann.address]
    assert bool(filter_trustworthy(ben, [lesson])) == (author == "cy")
