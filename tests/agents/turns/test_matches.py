"""An insight that resembles a question is a match, and never its answer."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer import Peer, Turn
from peer.agents.turns.outcomes import ANSWER_TIMEOUT_MS, SILENCE
from peer.interfaces.views.questions import list_direct_questions
from peer.knowledge.insights.search import rank_insights
from soma_protocol.messages import Answer, Insight, Question
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.turns import OWNER, Team

WHOLESALE = "The refund limit for wholesale customers is 500 euros."
QUESTION = "What is the refund limit for retail customers?"


@pytest.mark.parametrize("reply", ["It is 50 euros.", "UNKNOWN"])
def test_question_to_all_waits_for_the_teammate_despite_a_match(
    make_team: Callable[..., Team], reply: str
) -> None:
    """ASKED-130."""
    matches: list[str] = []

    def ask_team(turn: Turn) -> None:
        if not turn.open_questions:
            question_id = turn.ask("all", QUESTION)
            matches.extend(match.text for match in turn.matches[question_id])

    team = make_team(front=ask_team, clerk=lambda turn: reply)
    team.api().share(WHOLESALE)
    team.run()
    team.api().send("front", "How much may Ann get back?", kind="question")
    team.run(5)
    _, continuation = team.briefings["front"]
    answers = [message.text for message in continuation.messages if message.kind == "answer"]
    assert answers == ([] if reply == "UNKNOWN" else [reply])
    assert len(team.briefings["clerk"]) == 1
    assert [text.partition(" (")[0] for text in matches] == [f"Possibly related: {WHOLESALE}"]
    assert reply != "UNKNOWN" or [row.text for row in continuation.insights] == [WHOLESALE]

    team.api().share("The refund limit for retail customers is under review.")
    team.run(3)
    assert len(team.briefings["front"]) == 2


def test_direct_question_to_an_agent_gets_no_match(make_team: Callable[..., Team]) -> None:
    """ASKED-130."""

    def share(turn: Turn) -> str:
        turn.share(WHOLESALE)
        return "NO_REPLY"

    team = make_team(front=lambda turn: "NO_REPLY", clerk=share)
    team.configure("front", max_turns=0)
    team.api().send("front", "What is the refund limit for wholesale customers?", kind="question")
    team.api().send("clerk", "Share the limit.")
    team.run(3)
    assert homes.list_nodes(team[OWNER], Insight.kind)
    assert [text for _, text in team.read_inbox() if WHOLESALE in text] == []


def test_match_of_a_persons_machine_leaves_a_direct_question_open(office: Office) -> None:
    """ASKED-130."""
    ben = office.network.peers["ben"]
    office.network.send("ben", "all", Insight(text=WHOLESALE, confidence=900))
    office.serve()
    question_id = office.send("ben", Question(text=QUESTION))
    office.end_turn()
    office.network.run_rounds(2, hours=0.01)
    [match] = [each for each in office.network.messages("clerk") if each.kind == Answer.kind]
    assert office.get_state(match.id) == "arrived"
    assert office.get_state(question_id, SILENCE) == "awaited"
    assert [item.id for item in list_direct_questions(ben)] == [question_id]

    office.tick(ANSWER_TIMEOUT_MS)
    assert match.id in office.begin_turn().causes


def test_late_match_starts_no_turn(office: Office) -> None:
    """ASKED-130."""
    request_id, question_id = office.await_answer("ben")
    office.receive("ben", Answer(text="50 euros."), re=question_id)
    office.begin_turn()
    office.end_turn(text="Done.")
    match = Answer(text=WHOLESALE, insights=(request_id,))
    match_id = office.receive("ben", match, re=question_id, depth=1)
    assert (office.get_state(request_id), office.get_state(match_id)) == ("handled", "passive")


def test_unrated_teammates_insight_is_not_hidden_by_a_similar_one(office: Office) -> None:
    """RECALL-101."""
    retail = "The refund limit for retail customers is 50 euros."
    [rated_id] = office.network.send("desk", "all", Insight(text=WHOLESALE)).ids
    office.network.send("ben", "all", Insight(text=retail), depth=1)
    office.network.run_rounds(1, hours=0.01)
    Peer.from_local(office.agent).rate(rated_id, "helped")
    assert {hit.node.text for hit in rank_insights(office.agent, "refund limit")} == {
        WHOLESALE,
        retail,
    }
