"""The rules by which a turn's questions get their answers."""

from __future__ import annotations

from datetime import timedelta

import pytest

from peer import Turn
from peer.kernel.base.untrusted import quote_request


def delegate(turn: Turn) -> str:
    [message] = turn.messages
    if message.kind == "answer":
        return f"Draft: {message.text}"
    turn.ask("research", "What does Birch charge?")
    return "I have asked research."


@pytest.mark.costly
def test_final_text_answers_the_only_question(make_team) -> None:
    team = make_team(research=lambda turn: "14 euros")
    team.api().send("research", "What does Birch charge?", kind="question")
    team.run(3)
    assert team.read_inbox() == [("answer", "14 euros")]
    assert [turn.outcome for turn in team.list_turns("research")] == ["done"]


@pytest.mark.costly
def test_question_stays_open_until_the_delegated_answer_arrives(make_team) -> None:
    team = make_team(writing=delegate, research=lambda turn: "14 euros")
    [question_id] = team.api().send("writing", "Draft a line.", kind="question").ids
    team.run(4)
    assert team.read_inbox() == [("answer", "Draft: 14 euros")]
    assert [question.id for question in team.briefings["writing"][1].open_questions] == [
        question_id
    ]


@pytest.mark.costly
def test_unrelated_turn_does_not_answer_an_open_question(make_team) -> None:
    def write(turn: Turn) -> str:
        if turn.messages[0].kind == "question":
            turn.ask("core", "Which tone?")
        return f"After: {turn.messages[0].text}"

    team = make_team(writing=write)
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(2)
    team.api().send("writing", "Unrelated")
    team.run(2)
    [question] = team.api().inbox(offline=True)
    assert len(team.briefings["writing"][1].open_questions) == 1
    team.api().reply(question.id, "Dry")
    team.run(2)
    assert team.read_inbox() == [("answer", "After: Dry")]


@pytest.mark.costly
def test_question_stays_open_until_all_delegated_answers_have_arrived(make_team) -> None:
    def write(turn: Turn) -> str:
        if turn.messages[0].kind == "question":
            turn.ask("research", "Price?")
            turn.ask("core", "Tone?")
        return turn.messages[0].text

    team = make_team(writing=write, research=lambda turn: "14 euros")
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(4)
    [question] = team.api().inbox(offline=True)
    team.api().reply(question.id, "Dry")
    team.run(2)
    assert team.read_inbox() == [("answer", "Dry")]
    [sent, _] = team.briefings["writing"][-1].recent_turns[0]["sent"]
    assert sent["replies"][0]["text"] == "14 euros"


@pytest.mark.costly
def test_turn_that_gets_an_answer_is_shown_the_note_that_made_it_ask(make_team) -> None:
    def write(turn: Turn) -> None:
        if turn.messages[0].text == "Draft a line.":
            turn.ask("research", "Price?")

    team = make_team(writing=write, research=lambda turn: "14 euros")
    note_id = team.api().send("writing", "Draft a line.").ids[0]
    team.run(4)
    request = quote_request(f"Message {note_id[:8]} from core: Draft a line.")
    assert request in team.prompts["writing"][1]
    team.api().send("writing", "Something else.")
    team.run(2)
    assert team.briefings["writing"][2].recent_turns[0]["received"][0]["id"] == note_id
    assert request not in team.prompts["writing"][2]


@pytest.mark.costly
def test_final_text_that_was_sent_appears_once_in_the_next_prompt(make_team) -> None:
    team = make_team(research=lambda turn: "14 euros")
    for _ in range(2):
        team.api().send("research", "Price?", kind="question")
        team.run(2)
    assert team.prompts["research"][1].count("14 euros") == 1


@pytest.mark.costly
def test_explicit_reply_is_not_followed_by_the_final_text(make_team) -> None:
    def answer(turn: Turn) -> str:
        turn.reply(turn.messages[0], "14 euros")
        return "I have replied."

    team = make_team(research=answer)
    team.api().send("research", "Price?", kind="question")
    team.run(3)
    assert team.read_inbox() == [("answer", "14 euros")]


@pytest.mark.costly
def test_several_unanswered_questions_are_repeated_one_at_a_time(make_team) -> None:
    team = make_team(echo=lambda turn: "+".join(message.text for message in turn.messages))
    team.api().send("echo", ["one", "two"], kind="question")
    team.run(4)
    assert team.list_texts("echo") == [["one", "two"], ["one"], ["two"]]
    assert team.read_inbox() == [("answer", "one"), ("answer", "two")]


@pytest.mark.costly
def test_asker_is_told_if_the_turn_gives_no_answer(make_team) -> None:
    team = make_team(mute=lambda turn: None)
    team.api().send("mute", "Price?", kind="question")
    team.run(3)
    assert [(reply.kind, reply.auto) for reply in team.api().inbox()] == [("note", True)]


@pytest.mark.costly
def test_overlong_final_text_is_cut_to_fit_a_message(make_team) -> None:
    team = make_team(talker=lambda turn: '"é\x01' * 100_000)
    team.api().send("talker", "Tell all.", kind="question")
    team.run(2)
    assert [kind for kind, _ in team.read_inbox()] == ["answer"]


@pytest.mark.costly
def test_follow_up_keeps_a_question_open_and_starts_a_turn_on_time(make_team) -> None:
    def check(turn: Turn) -> str:
        if turn.messages:
            turn.finish("Waiting for the deployment.", timedelta(hours=1))
        return "It is live."

    team = make_team(operations=check)
    team.api().send("operations", "Is it live?", kind="question")
    team.run(5, step_ms=10 * 60_000)
    assert team.read_inbox() == []
    team.run(3, step_ms=10 * 60_000)
    assert team.read_inbox() == [("answer", "It is live.")]
    assert team.list_turns("operations")[0].summary == "Waiting for the deployment."


@pytest.mark.costly
def test_agent_that_does_not_know_passes_on_a_question_to_the_team(make_team) -> None:
    team = make_team(writing=lambda turn: "UNKNOWN", research=lambda turn: "14 euros")
    team.api().ask("What does Birch charge?", first=["writing", "research"])
    team.run(5)
    assert team.read_inbox() == [("answer", "14 euros")]
    assert [entry.messages[0].to for entry in team.briefings["writing"]] == ["all"]


@pytest.mark.costly
def test_persons_reply_to_an_answer_is_answered_too(make_team) -> None:
    team = make_team(echo=lambda turn: turn.messages[0].text)
    team.api().send("echo", "Price?", kind="question")
    team.run()
    team.api().reply(team.api().inbox()[0].id, "Per month?")
    team.run()
    assert team.read_inbox() == [("answer", "Per month?")]


@pytest.mark.costly
def test_agent_is_woken_when_no_teammate_can_answer_its_question(make_team) -> None:
    team = make_team(
        writing=lambda turn: turn.ask("all", "Birch's price?") if turn.messages else "No price.",
        research=lambda turn: "UNKNOWN",
    )
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(6)
    assert ("answer", "No price.") in team.read_inbox()
