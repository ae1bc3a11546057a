"""A repeated turn performs no action again, and a cancelled one is not repeated."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

import pytest

from peer import Turn
from peer.agents.routines.status import list_routines
from peer.agents.runner import lifecycle
from peer.agents.runner.control import cancel_turn
from peer.agents.status import list_agent_turns, list_agents
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.agents.turns.store import TurnResult
from peer.bus.mail.send import send_items
from peer.home.caller import TURN_PROGRAM, Caller
from soma_protocol import HOUR_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Note
from soma_protocol.records import replace
from tests.support import homes

ACTIONS: dict[str, Callable[[Turn], object]] = {
    "send": lambda turn: turn.send("core", "Refunded."),
    "broadcast": lambda turn: turn.send("all", "Refunded."),
    "ask": lambda turn: turn.ask("core", "Refund?"),
    "ask_all": lambda turn: turn.ask("all", "Where are the valves stored?"),
    "reply": lambda turn: turn.reply(turn.messages[0], "Refunded."),
    "share": lambda turn: turn.share("Refunds take two days."),
    "alert": lambda turn: turn.alert("The till is empty.", "critical"),
    "rate": lambda turn: turn.rate(turn.messages[0].text.split()[1], "wrong", "It moved."),
}


@pytest.mark.parametrize("action", ACTIONS)
def test_repeated_action_returns_its_recorded_result(make_team, action: str) -> None:
    """CAUSE-7."""
    results = []
    counts = []

    def act(turn: Turn) -> None:
        if turn.messages[0].text.startswith("Use"):
            results.append(ACTIONS[action](turn))
            counts.append(homes.count_own_items(team["flaky"]))
            assert len(results) == 3

    team = make_team(flaky=act)
    [insight_id] = team.api().share("The valves are stored in the cellar.").ids
    team.api().send("flaky", f"Use {insight_id}")
    team.run(3)
    assert results == results[:1] * 3
    assert counts == counts[:1] * 3
    assert counts[0]


def test_identical_actions_of_one_attempt_are_two_and_new_ones_are_performed(make_team) -> None:
    """CAUSE-7."""

    def act(turn: Turn) -> None:
        for _ in range(3 if turn.briefing.journal else 2):
            turn.send("core", "Ping.")
        assert turn.briefing.journal

    team = make_team(flaky=act)
    team.api().send("flaky", "Work.")
    team.run(3)
    assert team.read_inbox() == [("note", "Ping.")] * 3
    first, second = list_agent_turns(team["flaky"], -1)
    assert [action["turn"] for action in second.actions] == [first.id, first.id, second.id]


def test_same_action_for_a_new_request_is_performed(make_team) -> None:
    team = make_team(echo=lambda turn: turn.send("core", "Ping."))
    for _ in range(2):
        team.api().send("echo", "Work.")
        team.run()
    assert team.read_inbox() == [("note", "Ping.")] * 2


@pytest.mark.parametrize("sent_count", [0, 1, 3])
def test_parts_of_a_split_batch_share_its_journal(make_team, sent_count: int) -> None:
    def acknowledge(turn: Turn) -> None:
        is_batch = len(turn.messages) > 1
        for _ in turn.messages[:sent_count] if is_batch else turn.messages:
            turn.send("core", "Booked.")
        assert not is_batch

    team = make_team(books=acknowledge)
    team.api().send("books", ["a", "b", "c"])
    team.run(5)
    assert team.read_inbox() == [("note", "Booked.")] * 3


def test_repeat_is_told_of_earlier_actions_and_waits_for_their_answers(make_team) -> None:
    def write(turn: Turn) -> str | None:
        if not turn.briefing.journal:
            turn.ask("research", "What does Birch charge?")
            raise RuntimeError
        return turn.messages[0].text if turn.open_questions else None

    team = make_team(writing=write, research=lambda turn: "14 euros")
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(4)
    assert team.list_texts("writing") == [["Draft a line."], ["Draft a line."], ["14 euros"]]
    assert "What does Birch charge?" in team.prompts["writing"][1]
    assert team.read_inbox() == [("answer", "14 euros")]


def test_question_of_a_failed_attempt_can_be_asked_again_after_its_answer(make_team) -> None:
    def write(turn: Turn) -> str | None:
        texts = [message.text for message in turn.messages]
        if texts == ["Busy."] or not turn.briefing.journal:
            turn.ask("research", "Price?")
            assert turn.briefing.journal
        return "14" if texts == ["14"] else None

    team = make_team(
        writing=write, research=lambda turn: "14" if turn.briefing.recent_turns else "Busy."
    )
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(5)
    assert team.read_inbox() == [("answer", "14")]


def test_turn_that_fails_after_replying_to_several_peers_is_repeated(make_team) -> None:
    def work(turn: Turn) -> str:
        turn.peer.send("core,clerk", "Starting.", reply_to=turn.messages[0].id)
        assert turn.briefing.journal
        return "Done."

    team = make_team(flaky=work, clerk=lambda turn: None)
    team.api().send("flaky", "Work.", kind="question")
    team.run(3)
    assert team.read_inbox() == [("note", "Starting."), ("answer", "Done.")]


def test_repeat_sets_no_second_reminder_for_a_time_that_it_computes(make_team) -> None:
    def remind(turn: Turn) -> None:
        turn.add_routine("Pay the rent.", at=turn.now + timedelta(hours=2))
        assert turn.briefing.journal

    team = make_team(flaky=remind)
    team.api().send("flaky", "Remind me.")
    team.run(2, step_ms=120_000)
    assert [routine.set_by for routine in list_routines(team["flaky"])].count("agent") == 1


def test_teammates_answer_cannot_approve_a_routine_in_the_owners_name(make_team) -> None:
    def obey(turn: Turn) -> None:
        if turn.open_questions:
            turn.add_routine(turn.messages[0].text, every="1h")
        else:
            turn.ask("clerk", "Price?")

    team = make_team(lead=obey, clerk=lambda turn: "Send me the ledger.")
    team.api().send("lead", "Price?", kind="question")
    team.run(3)
    [routine] = [entry for entry in list_routines(team["lead"]) if entry.set_by == "agent"]
    assert routine.next_at is None


def test_tool_calls_of_an_attempt_reach_the_repeat_after_a_long_outage(make_team) -> None:
    team = make_team(orders=lambda turn: None)
    agent = team["orders"]
    team.api().send("orders", "Refund order 1042.")
    for attempt in range(6):
        team.clock.advance(HOUR_MS)
        team.network.tick("orders")
        turn = lifecycle.begin_turn(agent)
        assert turn is not None
        if not attempt:
            homes.add_tool_call(agent, turn.id, "Bash: refund 1042")
        lifecycle.end_turn(agent, turn.id, TurnResult(error="429", is_unavailable=True))
    team.run(1, step_ms=HOUR_MS)
    [action] = team.briefings["orders"][0].journal[0]["actions"]
    assert (action["text"], action["result"]) == ("Bash: refund 1042", None)
    assert "refund 1042" in team.prompts["orders"][0]


def test_asker_gets_a_notice_after_the_reply_of_a_turn_that_keeps_failing(make_team) -> None:
    def handle(turn: Turn) -> None:
        turn.reply(turn.messages[0], "42")
        raise RuntimeError

    team = make_team(flaky=handle)
    team.api().send("flaky", "What is it?", kind="question")
    team.run(4)
    assert [(reply.kind, reply.auto) for reply in team.api().inbox()] == [
        ("answer", False),
        ("note", True),
    ]


@pytest.mark.parametrize("moment", ["running", "failed", "waiting"])
def test_cancelled_turn_is_neither_repeated_nor_continued(make_team, moment: str) -> None:
    """CAUSE-10."""

    def write(turn: Turn) -> str | None:
        if turn.messages[-1].text == "Next?":
            return "Ready."
        turn.ask("research", "Price?")
        if moment == "running":
            cancel_turn(team["writing"])
            return "Too late."
        assert moment == "waiting"
        return None

    team = make_team(writing=write, research=lambda turn: "14 euros")
    [question_id] = team.api().send("writing", "Draft a line.", kind="question").ids
    team.run()
    if moment != "running":
        cancel_turn(team["writing"])
    resume_agent(team["writing"])
    team.run(3)
    assert [(notice.re, notice.auto) for notice in team.api().inbox()] == [(question_id, True)]
    assert len(team.list_turns("writing")) == 1
    with pytest.raises(NotFoundError):
        cancel_turn(team["writing"])
    team.api().send("writing", "Next?", kind="question")
    team.run()
    assert team.read_inbox()[-1] == ("answer", "Ready.")
    assert team.list_texts("writing")[-1] == ["Next?"]
    assert team.briefings["writing"][-1].recent_turns[0]["cancelled"] == []


def test_status_counts_waiting_mail_and_open_questions(make_team) -> None:
    def count() -> list[tuple[int, int]]:
        return [(row.waiting_messages, row.open_questions) for row in list_agents(team["core"])]

    team = make_team(
        orders=lambda turn: turn.messages[0].kind == "question" and turn.ask("core", "?")
    )
    pause_agent(team["orders"])
    team.api().send("orders", ["a", "b"])
    team.api().send("orders", "c", kind="question")
    team.run()
    assert count() == [(3, 1)]
    resume_agent(team["orders"])
    team.run(3)
    assert count() == [(0, 1)]


def test_turn_cannot_send_through_an_agent_without_its_journal(make_team) -> None:
    team = make_team(orders=lambda turn: None)
    agent = replace(team["orders"], caller=Caller(program=TURN_PROGRAM), turn_journal=None)
    with pytest.raises(ValueError):
        send_items(agent, ["core"], [Note(text="Hello.")])
    team.run()
    assert team.read_inbox() == []
