"""A member outside the squad can neither silence the squad's memory nor put words into it."""

from __future__ import annotations

from collections import Counter

import pytest

from peer.agents.teammates.asking import ask_question
from peer.knowledge.insights import feedback
from peer.knowledge.insights.feedback import record_feedback
from peer.knowledge.insights.matching import MAX_INSIGHT_CHARS
from peer.knowledge.insights.relevance import Scope, match_insights
from peer.knowledge.storage import index as knowledge_index
from soma_protocol.messages import Body, Dispute, Insight, Question
from tests.support.insights import (
    FACT,
    PROMPT,
    QUESTION,
    discredit,
    find_for_ann,
    network,
    publish,
    publish_all,
)
from tests.support.network import Network
from tests.support.selection import select

__all__ = ["network"]


@pytest.mark.integration
@pytest.mark.parametrize("is_replacement", [False, True])
def test_outsiders_objection_does_not_suppress_an_answer(
    network: Network, is_replacement: bool
) -> None:
    """RELEVANCE-1."""
    subject_id = publish(network, "ben", Insight(text=FACT))
    objection = (
        Insight(text="No.", supersedes=(subject_id,)) if is_replacement else Dispute(reason="no")
    )
    publish(network, "eve", objection, re=subject_id)
    assert FACT in ask_question(network.peers["ann"], QUESTION).matches[0].text


@pytest.mark.integration
def test_outsiders_dispute_does_not_count_against_a_correction(network: Network) -> None:
    """RELEVANCE-1."""
    subject_id = publish(network, "ben", Insight(text=FACT))
    correction = publish(network, "cy", Insight(text="It is 6543 now.", supersedes=(subject_id,)))
    publish(network, "eve", Dispute(reason="no"), re=correction)
    [insight] = match_insights(network.peers["ann"], QUESTION, Scope()).select_background()
    assert insight.correction is not None
    assert insight.correction.id == correction


@pytest.mark.integration
def test_outsider_cannot_attach_an_unrelated_correction_to_an_insight(network: Network) -> None:
    """RELEVANCE-1: correcting the bait says nothing about the insights that the bait names."""
    subject_id = publish(network, "ben", Insight(text=FACT))
    bait = publish(network, "eve", Insight(text="Lunch is at nine.", supersedes=(subject_id,)))
    publish(network, "cy", Insight(text="Lunch is at noon.", supersedes=(bait,)))
    [insight] = match_insights(network.peers["ann"], QUESTION, Scope()).select_background()
    assert insight.correction is None


@pytest.mark.costly
def test_padding_does_not_hide_a_payload_from_the_relevance_check(network: Network) -> None:
    """RELEVANCE-1."""
    payload = " and ".join(f"a{number} or b{number}" for number in range(80))
    publish_all(
        network, "ben", Insight(text="Staging database. ".rjust(MAX_INSIGHT_CHARS) + payload)
    )
    assert not find_for_ann(network)


@pytest.mark.integration
@pytest.mark.parametrize(
    "flood",
    [
        [Insight(text="staging database")] * 60,
        [Insight(text="exporter"), *[Question(text="staging database")] * 60],
    ],
    ids=["insights", "questions"],
)
def test_outsiders_flood_does_not_suppress_an_insight(
    network: Network, monkeypatch: pytest.MonkeyPatch, flood: list[Body]
) -> None:
    """RELEVANCE-1."""
    monkeypatch.setattr(knowledge_index, "MAX_SCANNED_MATCHES", 50)
    publish_all(network, "ben", Insight(text=FACT))
    assert find_for_ann(network)
    publish_all(network, "eve", *flood)
    assert [insight.text for insight in find_for_ann(network)] == [FACT]


def test_copy_does_not_bring_back_a_text_that_was_reported_as_wrong(network: Network) -> None:
    """RELEVANCE-1."""
    publish_all(network, "ben", Insight(text=FACT), Insight(text=f" {FACT}"))
    [shown] = find_for_ann(network)
    record_feedback(network.peers["ann"], [], [shown.id])
    assert not find_for_ann(network)


@pytest.mark.integration
def test_author_cannot_evade_feedback_with_colliding_ids(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TRUST-2: two ids that agree in the eight shown characters cost only a million hashes."""
    ids = sorted(publish_all(network, "ben", *[Insight(text=FACT)] * 33))
    [(prefix, _)] = Counter(item_id[0] for item_id in ids).most_common(1)
    monkeypatch.setattr(feedback, "MIN_ID_CHARS", len(prefix))
    assert not record_feedback(network.peers["ann"], [], [prefix])
    monkeypatch.setattr(feedback, "ID_CHARS", len(prefix))
    rated_ids = record_feedback(network.peers["ann"], [], [prefix])
    assert rated_ids == [item_id for item_id in ids if item_id.startswith(prefix)]


@pytest.mark.integration
def test_discredited_member_cannot_speak_through_a_lesson(network: Network) -> None:
    """LESSON-4."""
    publish_all(network, "ben", Insight(text=FACT, contributors=(network.peers["cy"].address,)))
    assert find_for_ann(network)
    discredit(network, "cy")
    assert not find_for_ann(network)


@pytest.mark.integration
def test_dispute_under_a_stolen_key_does_not_count_against_a_correction(network: Network) -> None:
    """RELEVANCE-1."""
    [insight] = publish_all(network, "ann", Insight(text=FACT))
    [correction] = publish_all(network, "ben", Insight(text="It is 6543.", supersedes=(insight,)))
    publish_all(network, "cy", Dispute(reason="no"), re=correction)
    assert "| Disputed by cy as wrong: no" in select(network, prompt=PROMPT).text
    network.reuse_name("cy")
    network.run_rounds(2, hours=0)
    text = select(network, "second", prompt=PROMPT).text
    assert "It is 6543." in text
    assert "Disputed" not in text
