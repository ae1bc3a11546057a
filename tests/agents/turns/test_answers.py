"""The rules by which a turn's questions get their answers."""

from __future__ import annotations

from datetime import timedelta

import pytest

from peer import Turn
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.home.untrusted import quote_request
from soma_protocol import DAY_MS
from tests.support.turns import OWNER, Team


def delegate(turn: Turn) -> str:
    [message] = turn.messages
    if message.kind == "answer":
        return f"Draft: {message.text}"
    turn.ask("research", "What does Birch charge?")
    return "I have asked research."


def is_settled(team: Team, question_id: str) -> bool:
    return "answered" in [event.what for event in team.api().trace(question_id).events]


def test_final_text_answers_the_only_question(make_team) -> None:
    """FORMAT-10: a reply without `is_interim` settles its question."""
    team = make_team(research=lambda turn: "14 euros")
    team.api().send("research", "What does Birch charge?", kind="question")
    team.run(3)
    assert team.read_inbox() == [("answer", "14 euros")]
    assert [turn.outcome for turn in team.list_turns("research")] == ["done"]


def test_question_stays_open_until_the_delegated_answer_arrives(make_team) -> None:
    team = make_team(writing=delegate, research=lambda turn: "14 euros")
    [question_id] = team.api().send("writing", "Draft a line.", kind="question").ids
    team.run()
    assert team.read_inbox() == [("note", "I have asked research.")]
    assert not is_settled(team, question_id)
    team.run(3)
    assert team.read_inbox() == [("note", "I have asked research."), ("answer", "Draft: 14 euros")]
    assert is_settled(team, question_id)
    assert team.briefings["writing"][1].causes[0]["text"] == "Draft a line."
    assert [question.id for question in team.briefings["writing"][1].open_questions] == [
        question_id
    ]


def test_waiting_agent_serves_other_requests(make_team) -> None:
    def write(turn: Turn) -> str | None:
        if turn.messages[0].kind == "question":
            turn.ask("core", "Which tone?")
            return None
        return f"After: {turn.messages[0].text}"

    team = make_team(writing=write)
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(2)
    team.api().send("writing", "Unrelated")
    team.run(2)
    question, _ = team.api().inbox(offline=True)
    team.api().reply(question.id, "Dry")
    team.run(2)
    assert team.read_inbox() == [("note", "After: Unrelated"), ("answer", "After: Dry")]


def test_turn_continues_once_with_the_complete_answers_of_all_teammates(make_team) -> None:
    """CAUSE-9."""
    report = "A finding. " * 1_000

    def write(turn: Turn) -> str | None:
        if turn.open_questions:
            return "Done."
        turn.ask("sales", "Sales?")
        turn.ask("costs", "Costs?")
        return None

    def count_costs(turn: Turn) -> str:
        turn.send("writing", "Counting.")
        turn.reply(turn.messages[0], "Half: 20")
        return "All: 50"

    team = make_team(writing=write, sales=lambda turn: report, costs=count_costs)
    pause_agent(team["costs"])
    team.api().send("writing", "Profit?", kind="question")
    team.run(4)
    resume_agent(team["costs"])
    team.run(4)
    assert team.list_texts("writing") == [
        ["Profit?"],
        [report.strip(), "Counting.", "Half: 20", "All: 50"],
    ]
    assert team.read_inbox() == [("answer", "Done.")]


def test_asking_agent_is_not_woken_until_a_chain_of_questions_is_settled(make_team) -> None:
    """CAUSE-9."""

    def ask_writing(turn: Turn) -> str | None:
        if turn.open_questions:
            return turn.messages[-1].text
        turn.ask("writing", "Draft a line.")
        return None

    team = make_team(chief=ask_writing, writing=delegate, research=lambda turn: "14 euros")
    team.api().send("chief", "Go.", kind="question")
    team.run(5)
    assert team.list_texts("chief") == [["Go."], ["Draft: 14 euros"]]


def test_second_continuation_has_the_request_and_the_first_answer_in_full(make_team) -> None:
    request, report = "Draft a line. " * 500, "A finding. " * 1_000

    def write(turn: Turn) -> None:
        if len(turn.briefing.journal) < 2:
            turn.ask("research", "Price?")

    team = make_team(writing=write, research=lambda turn: report)
    team.api().send("writing", request)
    team.run(5)
    assert len(team.briefings["research"]) == 2, "a question after its answer is a new one"
    assert quote_request(request) in team.prompts["writing"][2]
    assert team.prompts["writing"][2].count(report.strip()) == 2


def test_turn_continues_after_a_day_and_again_for_a_persons_late_answer(make_team) -> None:
    """CAUSE-9."""

    def write(turn: Turn) -> str | None:
        if turn.open_questions:
            return turn.messages[0].text if turn.messages else "No price."
        turn.ask(OWNER, "Price?")
        return None

    team = make_team(writing=write)
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(3)
    [question] = team.api().inbox(offline=True)
    team.run(1, step_ms=DAY_MS)
    team.api().reply(question.id, "14 euros")
    team.run(3)
    assert team.read_inbox() == [("answer", "No price."), ("answer", "14 euros")]


def test_answer_that_the_turn_has_read_starts_no_continuation(make_team) -> None:
    def write(turn: Turn) -> str:
        question_id = turn.ask("core", "Tone?")
        team.network.tick("core")
        [answer_id] = team.api().reply(question_id, "Dry").ids
        team.network.tick("writing")
        return turn.read(answer_id)

    team = make_team(writing=write)
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(3)
    assert team.read_inbox() == [("answer", "Dry")]
    assert len(team.list_turns("writing")) == 1


def test_parent_of_a_reply_is_complete(make_team) -> None:
    report = "A finding.\n" * 1_000 + "End."
    team = make_team(research=lambda turn: report)
    team.api().send("research", "Report?", kind="question")
    team.run()
    team.api().reply(team.api().inbox()[0].id, "Shorten it.")
    team.run()
    assert team.briefings["research"][1].messages[0].history[-1]["text"] == report


def test_final_text_that_was_sent_appears_once_in_the_next_prompt(make_team) -> None:
    team = make_team(research=lambda turn: "14 euros")
    for _ in range(2):
        team.api().send("research", "Price?", kind="question")
        team.run(2)
    assert team.prompts["research"][1].count("14 euros") == 1


@pytest.mark.parametrize(
    ("final_text", "expected"),
    [
        ("14 euros", ["Looking.", "14 euros"]),
        ("Looking.", ["Looking."]),
        ("", ["Looking."]),
        ("NO_REPLY", ["Looking."]),
        ("**HEARTBEAT_OK**", ["Looking."]),
    ],
)
def test_final_text_follows_a_reply_unless_it_is_silent_or_the_same(
    make_team, final_text: str, expected: list[str]
) -> None:
    """CAUSE-8."""

    def answer(turn: Turn) -> str:
        turn.reply(turn.messages[0], "Looking.")
        team.network.tick("core")
        assert not is_settled(team, question_id)
        return final_text

    team = make_team(research=answer)
    [question_id] = team.api().send("research", "Price?", kind="question").ids
    team.run(3)
    assert team.read_inbox() == [("answer", text) for text in expected]
    assert is_settled(team, question_id)
    assert len(team.api().thread(question_id)) == 1 + len(expected)


def test_final_text_goes_to_the_owner_after_their_note_but_to_no_teammate(make_team) -> None:
    """CAUSE-8."""

    def greet(turn: Turn) -> str:
        turn.send("research", "Hello.")
        return "Greeted."

    team = make_team(writing=greet, research=lambda turn: "Noted.")
    team.api().send("writing", "Greet research.")
    team.run(4)
    assert team.read_inbox() == [("note", "Greeted.")]
    assert [[entry.reader for entry in team.briefings[name]] for name in team.functions] == [
        ["core"],
        [""],
    ]


def test_each_question_has_a_turn_of_its_own(make_team) -> None:
    """CAUSE-2."""
    team = make_team(echo=lambda turn: "+".join(message.text for message in turn.messages))
    team.api().send("echo", "a")
    team.api().send("echo", ["one", "two"], kind="question")
    team.api().send("echo", "b")
    team.run(4)
    assert team.read_inbox() == [("note", "a+b"), ("answer", "one"), ("answer", "two")]


def test_asker_is_told_if_the_turn_gives_no_answer(make_team) -> None:
    team = make_team(mute=lambda turn: None)
    team.api().send("mute", "Price?", kind="question")
    team.run(3)
    assert [(reply.kind, reply.auto) for reply in team.api().inbox()] == [("note", True)]


def test_overlong_final_text_is_cut_to_fit_a_message(make_team) -> None:
    team = make_team(talker=lambda turn: '"é\x01' * 100_000)
    team.api().send("talker", "Tell all.", kind="question")
    team.run(2)
    assert [kind for kind, _ in team.read_inbox()] == ["answer"]


def test_follow_up_does_not_delay_the_answer(make_team) -> None:
    def check(turn: Turn) -> str:
        if turn.messages:
            turn.finish("Waiting for the deployment.", timedelta(hours=1))
        return "Not yet." if turn.messages else "It is live."

    team = make_team(operations=check)
    team.api().send("operations", "Is it live?", kind="question")
    team.run(5, step_ms=10 * 60_000)
    assert team.read_inbox() == [("answer", "Not yet.")]
    team.run(3, step_ms=10 * 60_000)
    assert team.read_inbox()[1:] == [("note", "It is live.")]
    assert team.list_turns("operations")[0].summary == "Waiting for the deployment."


def test_agent_that_does_not_know_passes_on_a_question_to_the_team(make_team) -> None:
    team = make_team(writing=lambda turn: "UNKNOWN", research=lambda turn: "14 euros")
    team.api().ask("What does Birch charge?", first=["writing", "research"])
    team.run(5)
    assert team.read_inbox() == [("answer", "14 euros")]
    assert [entry.messages[0].to for entry in team.briefings["writing"]] == ["all"]


def test_persons_reply_to_an_answer_is_answered_too(make_team) -> None:
    team = make_team(echo=lambda turn: turn.messages[0].text)
    team.api().send("echo", "Price?", kind="question")
    team.run()
    team.api().reply(team.api().inbox()[0].id, "Per month?")
    team.run()
    assert team.read_inbox() == [("answer", "Per month?")]


def test_agent_is_woken_when_no_teammate_can_answer_its_question(make_team) -> None:
    team = make_team(
        writing=lambda turn: turn.ask("all", "Birch's price?") if turn.messages else "No price.",
        research=lambda turn: "UNKNOWN",
    )
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(6)
    assert ("answer", "No price.") in team.read_inbox()
