"""The rules by which a turn's questions get their answers."""

from __future__ import annotations

from peer import Turn


def delegate(turn: Turn) -> str:
    [message] = turn.messages
    if message.kind == "answer":
        return f"Draft: {message.text}"
    turn.ask("research", "What does Birch charge?")
    return "I have asked research."


def test_final_text_answers_the_only_question(make_team) -> None:
    team = make_team(research=lambda turn: "14 euros")
    team.api().send("research", "What does Birch charge?", kind="question")
    team.run(3)
    assert team.read_inbox() == [("answer", "14 euros")]
    assert [turn.outcome for turn in team.list_turns("research")] == ["done"]


def test_question_stays_open_until_the_delegated_answer_arrives(make_team) -> None:
    team = make_team(writing=delegate, research=lambda turn: "14 euros")
    [question_id] = team.api().send("writing", "Draft a line.", kind="question").ids
    team.run(4)
    assert team.read_inbox() == [("answer", "Draft: 14 euros")]
    assert [question.id for question in team.briefings["writing"][1].open_questions] == [
        question_id
    ]
