"""A request lasts until its work is done, names what it waits for, and blocks no other."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

from peer import HumanNeededError, NotFoundError, SomaError, Turn, UsageError
from peer.agents.connections.transport import Call, Reply, ToolListing
from peer.agents.definition.config import Connection, Routine
from peer.agents.requests.board import find_request
from peer.agents.routines.runs import run_by_hand
from peer.agents.runner.control import cancel_turn
from peer.agents.runner.lifecycle import MAX_FAILURES
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.bus.mail.send import send_items
from peer.interfaces.conversation import send_to_agent
from peer.interfaces.mcp.turn_tools import requests as requests_tool
from peer.interfaces.views.questions import list_direct_questions
from peer.trust.approvals.decisions import decide, list_pending
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.messages import Note, Question
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.turns import OWNER, Team


class Service:
    """A connection `shop` of the agent `clerk`, whose changing calls need approval."""

    def __init__(self, team: Team, **options: Any) -> None:
        self.calls: list[Call] = []
        team.services["shop"] = self
        connection = Connection(name="shop", url="https://shop.test")
        team.configure("clerk", connections=(connection,), **options)

    def connect(self) -> ToolListing:
        return ToolListing(())

    def send(self, call: Call, idempotency_key: str) -> Reply:
        self.calls.append(call)
        return Reply("Refunded.", False, 200)

    def close(self) -> None:
        pass


@pytest.fixture(autouse=True)
def _skip_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep an order from starting processes. It then waits for a confirmation in vain."""
    monkeypatch.setattr("peer.interfaces.orders.exchange_mail", lambda *_: None)
    monkeypatch.setattr("peer.interfaces.orders.sleep_ms", lambda _: None)
    monkeypatch.setattr("peer.interfaces.conversation.tick_unattended_agents", lambda _: None)


def ask(team: Team, text: str = "Work.", to: str = "clerk", **options: Any) -> str:
    return team.api().send(to, text, kind="question", **options).ids[0]


def get_state(team: Team, request_id: str) -> tuple[str, ...]:
    """Return a request's state, followed by the kinds of its waits."""
    request = team.api().get_request(request_id)
    return request.state, *(wait.kind for wait in request.waiting_for)


def refund(turn: Turn) -> str:
    return str(turn.call("shop", "POST", "/refunds", data="order=1"))


def delegate(turn: Turn) -> str | None:
    if turn.open_questions:
        return " ".join(message.text for message in turn.messages)
    turn.ask("clerk", "Refund order 1.")
    return None


def fail(turn: Turn) -> str:
    raise RuntimeError


def test_request_has_its_messages_id_and_names_the_approval_that_it_awaits(make_team) -> None:
    """REQUEST-1, REQUEST-2, REQUEST-4."""
    states = []

    def work(turn: Turn) -> str:
        states.append(get_state(team, turn.request)[0])
        return refund(turn)

    team = make_team(clerk=work)
    service = Service(team)
    request_id = ask(team, "Refund order 1.")
    [queued] = team.api().list_requests()
    assert (queued.id, queued.state, queued.sender) == (request_id, "queued", OWNER)
    team.run(2)
    [waiting], [approval] = team.api().list_requests(), list_pending(team[OWNER])
    assert (waiting.title, waiting.state) == ("Refund order 1.", "waiting")
    assert [(wait.kind, wait.id) for wait in waiting.waiting_for] == [("approval", approval.id)]
    decide(team[OWNER], approval, approve=True)
    team.run(2)
    assert (states, len(service.calls)) == (["running"] * 2, 1)
    assert team.api().list_requests() == []
    assert [each.state for each in team.api().list_requests(include_finished=True)] == ["done"]


def test_queued_request_says_why_its_agent_takes_no_turn(make_team) -> None:
    team = make_team(clerk=lambda turn: "Done.")
    pause_agent(team["clerk"])
    ask(team)
    team.api().send("clerk", "A note.")
    for _ in range(2):  # Before and after the agent has stored them.
        requests = team.api().list_requests()
        assert [(each.state, "paused" in each.reason) for each in requests] == [
            ("queued", True)
        ] * 2
        team.run()


def test_held_reply_does_not_stop_its_routines_next_event(make_team) -> None:
    """ROUTINE-3."""
    team = make_team(
        clerk=lambda turn: refund(turn) if "complaint" in turn.prompt[-500:] else "Ok."
    )
    service = Service(team, routines=(Routine(name="mail", text="Handle this mail."),))
    for data in (b"A complaint.", b"The cellar is flooded."):
        run_by_hand(team["clerk"], "mail", data)
        team.run(2)
    requests = team.api().list_requests(include_finished=True)
    assert [(each.routine, each.state) for each in requests] == [
        ("mail", "waiting"),
        ("mail", "done"),
    ]
    assert service.calls == []


def test_reminders_keep_their_request_open_and_their_turns_see_its_history(make_team) -> None:
    """REQUEST-2."""

    def chase(turn: Turn) -> str:
        if turn.messages:
            turn.finish("Check the oven.", timedelta(days=1))
            turn.finish("Call the dentist.", timedelta(days=2))
        return "Noted."

    team = make_team(clerk=chase)
    request_id = ask(team, "Remind me of two things.")
    team.run(2)
    assert team.read_inbox() == [("answer", "Noted.")]
    assert get_state(team, request_id) == ("waiting", "reminder", "reminder")
    team.run(1, DAY_MS)
    assert get_state(team, request_id) == ("waiting", "reminder")
    briefing = team.briefings["clerk"][-1]
    assert briefing.request == request_id
    assert [entry.id for entry in briefing.journal[0].inputs] == [request_id]
    assert "Remind me of two things." in team.prompts["clerk"][-1]
    team.run(1, DAY_MS)
    assert (get_state(team, request_id), len(team.briefings["clerk"])) == (("done",), 3)


def test_parent_waits_for_the_answer_but_not_for_the_childs_reminder(make_team) -> None:
    """REQUEST-5, REQUEST-6."""

    def chase(turn: Turn) -> str:
        turn.add_routine("Chase.", at="2d")
        return "Asked."

    team = make_team(lead=delegate, clerk=chase)
    parent_id = ask(team, to="lead", priority=1)
    team.run(3)
    [child] = team.api().list_requests()
    assert (child.parent, child.priority, child.state) == (parent_id, 1, "waiting")
    assert get_state(team, parent_id) == ("done",)
    homes.change_turn(team["clerk"], 1, micro_usd=250_000)
    assert team.api().get_request(parent_id).cost == 0.25


def test_agent_removes_the_reminder_of_work_that_has_ended_early(make_team) -> None:
    def chase(turn: Turn) -> str:
        if turn.briefing.requests:
            turn.remove_routine(turn.briefing.routines[0].name)
        else:
            turn.add_routine("Chase.", at="2d")
        return "Done."

    team = make_team(clerk=chase)
    first_id = ask(team, "Get the deposit.")
    team.run(2)
    ask(team, "The deposit has come.")
    team.run(2)
    assert [row.id for row in team.briefings["clerk"][1].requests] == [first_id]
    assert team.api().list_requests() == []


@pytest.mark.parametrize("target", ["request", "answer"])
def test_reply_reopens_a_request_that_is_done(make_team, target: str) -> None:
    """REQUEST-3."""
    team = make_team(clerk=lambda turn: "Done.")
    request_id = ask(team)
    team.run(2)
    [answer] = team.api().inbox(offline=True)
    pause_agent(team["clerk"])
    reply_id = team.api().reply(request_id if target == "request" else answer.id, "More.").ids[0]
    team.run()
    assert [(each.id, each.state) for each in team.api().list_requests()] == [
        (request_id, "queued")
    ]
    assert team.api().get_request(reply_id).id == request_id
    resume_agent(team["clerk"])
    team.run(2)
    assert len(team.api().list_requests(include_finished=True)) == 1


def test_chat_line_and_another_peers_reply_start_new_requests(make_team) -> None:
    """REQUEST-3."""
    team = make_team(clerk=lambda turn: "Done.", other=lambda turn: None)
    for text in ("Book May.", "Book June."):
        send_to_agent(team[OWNER], "clerk", text)
        team.run(2)
    first, second = team.api().list_requests(include_finished=True)
    assert "Book May." in team.prompts["clerk"][1]
    send_items(team["other"], ["clerk"], [Note(text="Also July.")], re=second.id, thread=first.id)
    team.run(2)
    assert len(team.api().list_requests("clerk", include_finished=True)) == 3


def test_owner_replies_to_a_routines_run_by_its_id(make_team) -> None:
    team = make_team(clerk=lambda turn: "NO_REPLY")
    team.configure("clerk", routines=(Routine(name="sales", text="Report."),))
    run_by_hand(team["clerk"], "sales")
    team.run()
    [request] = team.api().list_requests(include_finished=True)
    team.api().reply(request.id[:8], "Include May.")
    team.run()
    assert [briefing.request for briefing in team.briefings["clerk"]] == [request.id] * 2


@pytest.mark.parametrize("remedy", ["retry", "reply", "cancel"])
def test_failed_request_stays_listed_until_it_is_retried_or_cancelled(make_team, remedy) -> None:
    """REQUEST-2, REQUEST-3."""
    team = make_team(clerk=fail)
    request_id = ask(team)
    team.run(MAX_FAILURES + 1, DAY_MS)
    [request] = team.api().list_requests()
    assert (request.state, "RuntimeError" in request.reason) == ("failed", True)
    team.functions["clerk"] = lambda turn: "Done."
    if remedy == "reply":
        team.api().reply(request_id, "Use the other list.")
    else:
        getattr(team.api(), f"{remedy}_request")(request_id)
    team.run(3)
    [request] = team.api().list_requests(include_finished=True)
    assert request.state == ("cancelled" if remedy == "cancel" else "done")
    with pytest.raises(SomaError):
        team.api().retry_request(request_id)


def test_priority_decides_then_the_owner_and_waiting_raises_it(make_team) -> None:
    """REQUEST-6."""
    team = make_team(clerk=lambda turn: "Done.", other=lambda turn: None)
    pause_agent(team["clerk"])
    team.api("other").send("clerk", "old", kind="question", priority=4)
    team.run()
    team.clock.advance(5 * HOUR_MS)
    team.api("other").send("clerk", "teammate", kind="question")
    team.run()
    for text, priority in (("low", 3), ("owner", 2), ("urgent", 0)):
        ask(team, text, priority=priority)
    resume_agent(team["clerk"])
    team.run(5)
    assert team.list_texts("clerk") == [["old"], ["urgent"], ["owner"], ["teammate"], ["low"]]


def test_cancellation_is_pending_until_the_child_has_confirmed_it(make_team) -> None:
    """REQUEST-7, REQUEST-8."""

    def lead(turn: Turn) -> str | None:
        turn.add_routine("Chase.", at="2d")
        return delegate(turn)

    team = make_team(lead=lead, clerk=refund)
    service = Service(team)
    parent_id = ask(team, to="lead")
    team.run(3)
    assert get_state(team, parent_id) == ("waiting", "request", "reminder")
    assert team.api().cancel_request(parent_id).is_cancelling
    assert get_state(team, parent_id) == ("waiting", "request")
    team.run(4, DAY_MS)
    requests = team.api().list_requests(include_finished=True)
    assert [(each.state, each.is_cancelling) for each in requests] == [("cancelled", False)] * 2
    assert (list_pending(team[OWNER]), service.calls, len(team.briefings["lead"])) == ([], [], 1)
    team.api().reply(parent_id, "Do it after all.")
    team.run()
    assert team.briefings["lead"][-1].request != parent_id


def test_question_of_a_cancelled_request_no_longer_needs_the_owner(make_team) -> None:
    """REQUEST-7."""
    team = make_team(clerk=lambda turn: turn.ask(OWNER, "Which price?") and None)
    request_id = ask(team)
    team.run(2)
    assert get_state(team, request_id) == ("waiting", "answer")
    assert len(list_direct_questions(team[OWNER])) == 1
    team.api().cancel_request(request_id)
    team.run()
    assert list_direct_questions(team[OWNER]) == []


def test_cancellation_that_overtakes_a_question_still_tells_its_sender(make_team) -> None:
    team = make_team(lead=delegate, clerk=fail)
    work = team.functions.pop("clerk")
    parent_id = ask(team, to="lead")
    team.run(2)
    [child] = team.api().list_requests("clerk")
    assert team.api().cancel_request(child.id).state == "cancelled"
    team.functions["clerk"] = work
    team.run(3)
    assert (get_state(team, parent_id), team.briefings["clerk"]) == (("done",), [])


def test_request_that_is_done_cannot_be_cancelled_and_ids_are_checked(make_team) -> None:
    team = make_team(clerk=lambda turn: "Done.")
    request_id = ask(team)
    team.run(2)
    for prefix, error in ((request_id, SomaError), ("a", UsageError), ("a" * 9, NotFoundError)):
        with pytest.raises(error):
            team.api().cancel_request(prefix)
    with pytest.raises(NotFoundError):
        team.api().list_requests("clark")
    assert get_state(team, request_id) == ("done",)


def test_agent_sees_and_cancels_only_its_own_requests_and_its_children(make_team) -> None:
    """REQUEST-9."""
    seen: dict[str, Any] = {}

    def lead(turn: Turn) -> str | None:
        if turn.open_questions or turn.messages[0].text != "Stop.":
            return delegate(turn)
        seen["tool"] = "\n".join(requests_tool(turn.peer))
        seen["ids"] = [request.id for request in turn.list_requests()]
        [child] = [request for request in turn.list_requests() if request.agent == "clerk"]
        assert [wait.id for wait in child.waiting_for] == [""]
        with pytest.raises(NotFoundError):
            turn.cancel_request(other_id)
        with pytest.raises(UsageError):
            turn.cancel_request(turn.request)
        turn.cancel_request(child.id)
        return "Stopped."

    team = make_team(lead=lead, clerk=refund)
    Service(team)
    parent_id, other_id = ask(team, to="lead"), ask(team, "A private matter.")
    team.run(3)
    ask(team, "Stop.", to="lead")
    team.run(4)
    assert len(seen["ids"]) == 3
    assert parent_id[:8] in seen["tool"]
    assert "private" not in seen["tool"]
    assert [request.id for request in team.api().list_requests()] == [other_id]


@pytest.mark.parametrize(("sender", "state"), [(OWNER, "cancelled"), ("other", "waiting")])
def test_only_its_requester_has_an_agent_cancel_a_request(make_team, sender, state) -> None:
    """REQUEST-9."""

    def clerk(turn: Turn) -> str:
        if not turn.briefing.requests:
            return refund(turn)
        try:
            return turn.cancel_request(turn.briefing.requests[0].id).state
        except HumanNeededError:
            return "No."

    team = make_team(clerk=clerk, other=lambda turn: None)
    Service(team)
    request_id = ask(team)
    team.run(2)
    team.api(sender).send("clerk", "Forget that refund.", kind="question")
    team.run(3)
    assert get_state(team, request_id)[0] == state


def test_tool_shows_retries_and_cancels_a_child(make_team) -> None:
    """REQUEST-9."""

    def lead(turn: Turn) -> str | None:
        if not turn.messages or turn.messages[0].sender != OWNER:
            return "NO_REPLY"
        action: Any = turn.messages[0].text
        if action == "Work.":
            return delegate(turn)
        [child] = [request for request in turn.list_requests() if request.agent == "clerk"]
        assert child.id in "\n".join(requests_tool(turn.peer, "show", child.id[:8]))
        with pytest.raises(UsageError):
            list(requests_tool(turn.peer, action))
        return "\n".join(requests_tool(turn.peer, action, child.id[:8]))

    team = make_team(lead=lead, clerk=fail)
    Service(team)
    ask(team, to="lead")
    team.run(MAX_FAILURES + 2, HOUR_MS)
    [child] = team.api().list_requests("clerk")
    assert child.state == "failed"
    team.functions["clerk"] = refund
    for action, state in (("retry", ("waiting", "approval")), ("cancel", ("cancelled",))):
        ask(team, action, to="lead")
        team.run(3)
        assert get_state(team, child.id) == state


def test_agent_adds_to_its_child_and_gets_the_answer_to_that(make_team) -> None:
    """REQUEST-3."""

    def lead(turn: Turn) -> str | None:
        if turn.messages[0].text == "Refund order 1.":
            [child] = [each for each in turn.list_requests(include_finished=True) if each.parent]
            turn.reply(child.id, "And order 2.")
            return None
        return delegate(turn)

    team = make_team(lead=lead, clerk=lambda turn: turn.messages[0].text)
    parent_id = ask(team, to="lead")
    team.run(5)
    [child] = team.api().list_requests("clerk", include_finished=True)
    assert [briefing.request for briefing in team.briefings["clerk"]] == [child.id] * 2
    assert (get_state(team, parent_id), team.read_inbox()) == (
        ("done",),
        [("answer", "And order 2.")],
    )


def test_parts_of_a_failed_batch_become_requests(make_team) -> None:
    """REQUEST-1."""

    def work(turn: Turn) -> str:
        return fail(turn) if any(each.text == "Bad." for each in turn.messages) else "Done."

    team = make_team(clerk=work)
    good_id, bad_id = team.api().send("clerk", ["Good.", "Bad."]).ids
    team.run(MAX_FAILURES + 3, HOUR_MS)
    states = {each.id: each.state for each in team.api().list_requests(include_finished=True)}
    assert states == {good_id: "done", bad_id: "failed"}


def test_reply_belongs_to_its_request_before_the_agent_has_received_it(make_team) -> None:
    """REQUEST-4, CALL-11."""
    team = make_team(clerk=refund)
    Service(team)
    request_id = ask(team)
    team.run(3)
    [reply_id] = team.api().reply(request_id, "Make it 12 euros.").ids
    assert [(each.id, each.state) for each in team.api().list_requests()] == [
        (request_id, "queued")
    ]
    assert team.api().get_request(reply_id).id == request_id
    assert [len(approval.notes) for approval in list_pending(team[OWNER])] == [1]


def test_answers_id_finds_its_request_and_a_reply_reopens_that_at_once(make_team) -> None:
    team = make_team(clerk=lambda turn: "Done.")
    request_id = ask(team)
    team.run(3)
    [answer] = team.api().inbox()
    assert team.api().get_request(answer.id[:8]).id == request_id
    team.api().reply(answer.id, "Once more.")
    assert [(each.id, each.state) for each in team.api().list_requests()] == [
        (request_id, "queued")
    ]


def test_request_whose_turn_was_killed_is_not_running(make_team, monkeypatch) -> None:
    states = []

    def work(turn: Turn) -> None:
        monkeypatch.setattr("peer.agents.requests.board.find_dead_turn", lambda _: turn)
        states.append(get_state(team, turn.request))

    team = make_team(clerk=work)
    ask(team)
    team.run(2)
    assert states == [("queued",)]


def test_briefing_lists_a_cancelled_requests_held_call_only_with_its_result(make_team) -> None:
    team = make_team(clerk=refund)
    Service(team)
    request_id = ask(team)
    team.run(3)
    with suppress(HumanNeededError):
        team.api().cancel_request(request_id)
    team.run(3)
    ask(team)
    team.run(2)
    [cancelled] = team.briefings["clerk"][-1].recent_turns
    assert (len(cancelled.calls), cancelled.cancelled) == (1, [])


def test_reminders_report_is_in_the_thread_of_its_request(make_team) -> None:
    def work(turn: Turn) -> str:
        if turn.messages:
            turn.add_routine("Chase it.", at="1h")
        return "Asked." if turn.messages else "Chased."

    team = make_team(clerk=work)
    request_id = ask(team)
    team.run(3)
    team.run(1, 2 * HOUR_MS)
    team.run(3)
    assert [each.thread for each in team.api().inbox()] == [request_id] * 2


def test_turn_for_a_teammate_cannot_cancel_the_child_of_the_owners_request(make_team) -> None:
    """REQUEST-9."""
    team = make_team(lead=delegate, clerk=refund, other=lambda turn: None)
    Service(team)
    ask(team, to="lead")
    team.run(3)
    [child] = team.api().list_requests("clerk")
    team.functions["lead"] = lambda turn: turn.cancel_request(child.id).state
    team.api("other").send("lead", "Forget that refund.", kind="question")
    team.run(3)
    assert get_state(team, child.id) == ("waiting", "approval")


def test_cancelling_a_running_turn_cancels_the_question_that_it_has_just_asked(make_team) -> None:
    """REQUEST-7."""

    def lead(turn: Turn) -> None:
        delegate(turn)
        cancel_turn(team["lead"])

    team = make_team(lead=lead, clerk=refund)
    Service(team)
    ask(team, to="lead")
    team.run(4)
    assert team.api().list_requests() == []


def test_cancellation_reaches_the_open_child_of_a_child_that_is_done(make_team) -> None:
    """REQUEST-7."""

    def lead(turn: Turn) -> None:
        if not turn.open_questions:
            turn.add_routine("Chase.", at="5d")
            turn.ask("middle", "Arrange the refund.")

    team = make_team(
        lead=lead, middle=delegate, clerk=lambda turn: turn.add_routine("Pay.", at="2d").name
    )
    parent_id = ask(team, to="lead")
    team.run(5)
    assert {each.agent for each in team.api().list_requests()} == {"lead", "clerk"}
    team.api().cancel_request(parent_id)
    team.run(5)
    assert team.api().list_requests() == []


def test_requester_is_told_again_if_a_retry_fails(make_team) -> None:
    team = make_team(clerk=fail)
    request_id = ask(team)
    team.run(MAX_FAILURES + 1)
    team.api().retry_request(request_id)
    team.run(MAX_FAILURES + 2)
    assert [kind for kind, _ in team.read_inbox()] == ["note", "note"]


def test_parent_waits_for_the_child_that_it_retries(make_team) -> None:
    def lead(turn: Turn) -> str | None:
        for request in turn.list_requests():
            if request.state == "failed":
                team.functions["clerk"] = lambda turn: "Refunded."
                turn.retry_request(request.id)
                return "I have retried it."
        return delegate(turn)

    team = make_team(lead=lead, clerk=fail)
    ask(team, to="lead")
    team.run(MAX_FAILURES + 5)
    assert [text for kind, text in team.read_inbox() if kind == "answer"] == ["Refunded."]
    assert team.api().list_requests() == []


def test_request_that_another_users_agent_has_set_aside_is_not_shown_as_done() -> None:
    office = Office()
    request_id = office.receive("ben", Question(text="Refund order 1."))
    for _ in range(MAX_FAILURES):
        office.tick(10_000)
        office.begin_turn()
        office.end_turn(error="crash")
    office.list_mail("ben")
    assert find_request(office.network.peers["ben"], request_id).state == "failed"


def test_owner_cancels_all_runs_of_one_routine(make_team) -> None:
    team = make_team(clerk=lambda turn: "NO_REPLY")
    team.configure("clerk", routines=(Routine(name="mail", text="Handle this mail."),))
    for data in (b"A complaint.", b"A flood."):
        run_by_hand(team["clerk"], "mail", data)
    other_id = ask(team)
    with pytest.raises(NotFoundError):
        team.api().cancel_request(routine="post")
    rows = team.api().cancel_request(routine="clerk/mail")
    assert [row["outcome"] for row in rows] == ["cancelled"] * 2
    assert [request.id for request in team.api().list_requests()] == [other_id]
