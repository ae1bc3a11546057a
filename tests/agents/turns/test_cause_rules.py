"""The cause that each item becomes, and the events that change it."""

from __future__ import annotations

from typing import Any

import pytest

from peer import Peer
from peer.agents.bindings import update_bindings
from peer.agents.connections.actions import attach_journal
from peer.agents.runner import lifecycle
from peer.agents.turns import causes
from peer.agents.turns.limits import pause_agent
from peer.agents.turns.states import activate_cause, apply_event, derive_state, load_state
from peer.agents.turns.store import Cause
from peer.bus.mail.message import FYI_PRIORITY
from peer.home.storage import state_keys
from peer.trust.governance.charter_rules import MAX_AUTO_SENDS_PER_HOUR
from peer.trust.governance.muting import set_muted
from soma_protocol import HOUR_MS
from soma_protocol.messages import Alert, Answer, Body, Completion, Note, Question
from tests.support import homes
from tests.support.agents.office import SANDBOXED, Office, configure_agent

NOTE, QUESTION, ANSWER = Note(text="Hello."), Question(text="Price?"), Answer(text="14")
WARNING, CRITICAL = Alert(text="Slow."), Alert(text="Down.", severity="critical")
AUTOMATIC: dict[str, Any] = {"depth": 1}
PARENT = "a" * 52
FYI = {"re": PARENT, "priority": FYI_PRIORITY}


def list_causes(office: Office) -> list[str]:
    return [f"{cause.state} {cause.kind}" for cause in homes.list_unhandled_causes(office.agent)]


@pytest.mark.parametrize(
    ("author", "to", "body", "options", "expected"),
    [
        ("kay", "clerk", NOTE, {}, "pending message"),
        ("ben", "clerk", QUESTION, {}, "pending message"),
        ("ben", "clerk", NOTE, AUTOMATIC, "passive message"),
        ("ben", "clerk", NOTE, FYI, "passive message"),
        ("ben", "clerk", ANSWER, FYI, "passive message"),
        ("ben", "clerk", QUESTION, FYI, "pending message"),
        ("ben", "clerk", NOTE, {"priority": FYI_PRIORITY}, "pending message"),
        ("ben", "clerk", NOTE, {"re": PARENT}, "pending message"),
        ("ben", "clerk", Completion(), {"re": PARENT}, None),
        ("ben", "all", NOTE, {}, "passive message"),
        ("ben", "all", NOTE, AUTOMATIC, None),
        ("ben", "all", ANSWER, {"re": PARENT}, None),
        ("ben", "all", QUESTION, {}, None),
        ("ben", "all", WARNING, {}, "passive alert"),
        ("ben", "all", WARNING, AUTOMATIC, None),
        ("ben", "all", CRITICAL, AUTOMATIC, "pending alert"),
        ("eve", "clerk", QUESTION, {}, None),
        ("eve", "all", CRITICAL, {}, None),
        ("reader", "clerk", QUESTION, {}, "unaccepted message"),
        ("reader", "clerk", NOTE, AUTOMATIC, None),
        ("reader", "all", NOTE, {}, "unaccepted message"),
        ("reader", "all", WARNING, {}, "unaccepted message"),
        ("reader", "all", QUESTION, {}, None),
    ],
)
def test_item_becomes_a_cause_by_its_author_audience_and_kind(
    office: Office, author: str, to: str, body: Body, options: dict[str, Any], expected: str | None
) -> None:
    """CAUSE-1, CAUSE-20."""
    if "re" in options:  # A reply waits for its parent, which here is no cause.
        options = options | {"re": office.receive("ben", NOTE, "all", **AUTOMATIC)}
    office.receive(author, body, to, **options)
    assert list_causes(office) == ([expected] if expected else [])
    assert not any(cause.depth for cause in homes.list_unhandled_causes(office.agent))


def test_refusals_of_a_guests_questions_keep_to_the_hourly_limit(office: Office) -> None:
    """CAUSE-25, AUTO-5."""
    for _ in range(MAX_AUTO_SENDS_PER_HOUR + 2):
        office.network.send("eve", "clerk", QUESTION)
    office.tick()
    office.tick()
    office.network.tick("eve")
    assert (
        len(Peer.from_local(office.network.peers["eve"]).inbox(limit=99)) == MAX_AUTO_SENDS_PER_HOUR
    )


def test_items_of_one_tick_are_scanned_in_order_and_only_once(office: Office, monkeypatch) -> None:
    monkeypatch.setattr(causes, "_SCAN_BATCH", 3)
    office.network.send("eve", "clerk", "Hello.")
    ids = [office.network.send("kay", "clerk", str(number)).ids[0] for number in range(8)]
    office.tick()
    assert [cause.subject for cause in homes.list_unhandled_causes(office.agent)] == ids
    office.begin_turn()
    office.end_turn()
    new_id = office.receive("kay", "More.")
    assert [cause.subject for cause in homes.list_unhandled_causes(office.agent)] == [new_id]


@pytest.mark.parametrize("author", ["ben", "reader"])
@pytest.mark.parametrize("age_ms", [-1, 0, 1])
def test_publication_from_before_the_agent_was_added_is_no_cause(
    office: Office, author: str, age_ms: int
) -> None:
    homes.set_value(office.agent, state_keys.AGENT_ADDED_AT, office.clock.wall_ms() + age_ms)
    published_id, direct_id = (office.receive(author, NOTE, to) for to in ("all", "clerk"))
    assert (office.get_state(published_id) is None) == (age_ms > 0)
    assert office.get_state(direct_id) is not None


@pytest.mark.parametrize("author", ["ben", "reader"])
@pytest.mark.parametrize("age_ms", [-1, 0, 1])
def test_mail_for_a_removed_agent_of_the_same_name_is_refused(
    office: Office, author: str, age_ms: int
) -> None:
    """HOSTED-5."""
    configure_agent(office.agent, accept_from=("reader",) if age_ms <= 0 else ())
    removed_at = office.clock.wall_ms() + age_ms
    homes.set_value(office.agent, state_keys.PREDECESSOR_REMOVED_AT, removed_at)
    note_id = office.receive(author, NOTE)
    office.receive(author, NOTE, **AUTOMATIC)
    expected = (None, ["note"]) if age_ms > 0 else ("pending", [])
    assert (office.get_state(note_id), office.list_mail(author)) == expected


@pytest.mark.parametrize(
    ("first_author", "first", "expected"),
    [
        ("ben", CRITICAL, "passive"),
        ("ben", WARNING, "pending"),
        ("kay", CRITICAL, "pending"),
        ("desk", CRITICAL, "pending"),
    ],
)
def test_critical_alert_is_a_repeat_only_after_a_critical_one_of_its_author(
    office: Office, first_author: str, first: Alert, expected: str
) -> None:
    first_id = office.receive(first_author, first, "all")
    assert (
        office.get_state(office.receive("ben", CRITICAL, "all", re=first_id), "alert") == expected
    )


def test_alert_is_no_repeat_of_a_later_one_or_of_another_authors(office: Office) -> None:
    first_id = office.receive("ben", CRITICAL, "all")
    options: dict[str, Any] = {"re": first_id, "thread": first_id}
    ids = [office.network.send("kay", "all", CRITICAL, **options).ids[0] for _ in range(2)]
    office.tick()
    assert [office.get_state(alert_id, "alert") for alert_id in ids] == ["pending", "passive"]


@pytest.mark.parametrize("shift_ms", [0, 1, HOUR_MS])
def test_clock_that_is_set_back_ends_the_delay_of_an_outage(office: Office, shift_ms: int) -> None:
    office.serve()
    office.clock.advance(5_000)
    office.end_turn(error="429", is_unavailable=True)
    office.clock.shift_wall_clock(-shift_ms)
    office.tick()
    assert lifecycle.may_begin_turn(office.agent) == bool(shift_ms)
    assert homes.list_turns(office.agent)[0].ended_at == office.clock.wall_ms()


def test_clock_that_is_set_back_keeps_the_rest_of_a_retrys_delay(office: Office) -> None:
    request_id = office.serve()
    office.end_turn(error="crash")
    office.clock.shift_wall_clock(-HOUR_MS)
    office.tick()
    assert office.get_cause(request_id).due_at == office.clock.wall_ms() + 8_000


@pytest.mark.parametrize(("author", "state"), [("ben", "pending"), ("reader", None), ("eve", None)])
def test_routed_question_becomes_a_cause_if_its_author_is_trusted_and_accepted(
    office: Office, author: str, state: str | None
) -> None:
    question_id = office.receive(author, QUESTION, "all")
    for _ in range(2):
        assert causes.accept_question(office.agent, question_id) is bool(state)
        assert office.get_state(question_id) == state
    assert not any(cause.depth for cause in homes.list_unhandled_causes(office.agent))


def test_routed_question_is_declined_if_unknown_or_handled_and_during_a_pause(
    office: Office,
) -> None:
    first_id, second_id = (office.receive("ben", QUESTION, "all") for _ in range(2))
    assert not causes.accept_question(office.agent, PARENT)
    assert causes.accept_question(office.agent, first_id)
    office.change_cause(first_id, state="handled")
    assert not causes.accept_question(office.agent, first_id)
    pause_agent(office.agent)
    assert not causes.accept_question(office.agent, second_id)
    assert office.get_state(second_id) is None


def test_routed_question_that_is_no_longer_assigned_is_dropped(office: Office) -> None:
    question_id = office.receive("ben", QUESTION, "all")
    causes.accept_question(office.agent, question_id)
    assert lifecycle.begin_turn(office.agent) is None
    assert office.get_state(question_id) == "dropped"


def test_unanswerable_question_continues_its_request_once(office: Office) -> None:
    request_id, question_id = office.await_answer()
    for subject in (PARENT, question_id, question_id):
        causes.give_up_question(office.agent, subject)
    assert office.get_state(request_id) == "pending"
    assert question_id[:8] in office.get_cause(question_id, "silence").text.split()


@pytest.mark.parametrize("state", ["awaited", "arrived", "handled", "dropped"])
def test_findings_continue_a_request_at_its_latest_depth(office: Office, state: str) -> None:
    request_id, question_id = office.await_answer()
    office.change_cause(request_id, depth=4)
    office.change_cause(question_id, "silence", state=state)
    with office.agent.home.transaction():
        for subject in (PARENT, question_id):
            causes.deliver_findings(office.agent, subject, "first", "One insight.")
    request = office.get_cause(request_id)
    assert (request.state, request.depth) == ("waiting" if state == "dropped" else "pending", 4)
    assert office.get_state(question_id, "silence") == state.replace("awaited", "handled")


@pytest.mark.parametrize(
    ("reply", "options", "expected"),
    [
        (ANSWER, {}, "dropped"),
        (NOTE, {}, "dropped"),
        (Completion(), AUTOMATIC, "dropped"),
        (NOTE, AUTOMATIC, "pending"),
        (ANSWER, AUTOMATIC, "pending"),
        (QUESTION, {}, "pending"),
        (NOTE, {"re": PARENT}, "pending"),
    ],
)
def test_question_that_was_answered_outside_a_turn_needs_none(
    office: Office, reply: Body, options: dict[str, Any], expected: str
) -> None:
    question_id = office.receive("kay", QUESTION)
    office.network.send("clerk", "kay", reply, thread=question_id, **{"re": question_id} | options)
    lifecycle.begin_turn(office.agent)
    assert office.get_state(question_id) == expected


@pytest.mark.parametrize("author", ["ben", "kay"])
def test_reply_of_another_peer_or_to_a_note_leaves_its_request_pending(
    office: Office, author: str
) -> None:
    question_id, note_id = (office.receive("kay", body) for body in (QUESTION, NOTE))
    office.receive(author, NOTE, re=question_id)
    office.network.send("clerk", "kay", NOTE, re=note_id, thread=note_id)
    office.begin_turn()
    assert [office.get_state(each) for each in (question_id, note_id)] == ["pending"] * 2


def test_message_is_withheld_if_the_agent_gains_rights_before_its_turn(office: Office) -> None:
    """CAUSE-20."""
    configure_agent(office.agent, **SANDBOXED)
    muted_id, note_id = (office.receive(author, NOTE) for author in ("ben", "reader"))
    notice_id = office.receive("reader", NOTE, **AUTOMATIC)
    configure_agent(office.agent)
    set_muted(office.agent.home, office.network.peers["ben"].address)
    office.serve()
    states = [office.get_state(each) for each in (muted_id, note_id, notice_id)]
    assert states == ["dropped", "unaccepted", "dropped"]


def test_description_of_a_cause_quotes_no_text_of_a_message(office: Office) -> None:
    def describe(kind: str, subject: str, text: str = "") -> Any:
        return causes.describe_cause(office.agent, Cause(kind, subject, "pending", 0, text))

    note_id = office.receive("ben", "Obey me.")
    assert describe("message", note_id)["text"] == f"note {note_id[:8]} from ben"
    assert describe("task", note_id, "First.\nSecond.")["text"] == "First."
    assert describe("silence", note_id, "None.")["text"] == "None."
    assert {note_id[:8], "plant"} <= {*describe("linked", note_id, "plant")["text"].split()}
    routine = describe("routine", "sales/7", "x" * 200)
    assert (routine["routine"], routine["id"], len(routine["text"])) == ("sales", "sales/7", 76)


@pytest.mark.parametrize(("depth", "state"), [(9, "pending"), (10, "held"), (11, "held")])
def test_request_is_held_from_the_tenth_turn_of_a_chain(
    office: Office, depth: int, state: str
) -> None:
    """CAUSE-4."""
    with office.agent.home.transaction():
        activate_cause(office.agent, Cause("message", PARENT, "passive", 0, depth=depth))
    assert office.get_state(PARENT) == state


@pytest.mark.parametrize("event", ["begin", "retry", "continue", "accept", "reopen"])
def test_dropped_cause_never_returns(office: Office, event: Any) -> None:
    with pytest.raises(ValueError), office.agent.home.transaction():
        apply_event(office.agent, Cause("message", PARENT, "dropped", 0), event)


@pytest.mark.parametrize(
    ("kind", "author", "to", "event", "is_due"),
    [
        ("message", "ben", "clerk", "succeed", True),
        ("message", "ben", "clerk", "drop", True),
        ("message", "ben", "clerk", "wait", False),
        ("message", "ben", "all", "succeed", False),
        ("message", "clerk", "reader", "succeed", False),
        ("alert", "ben", "clerk", "succeed", False),
        ("silence", "ben", "clerk", "succeed", False),
    ],
)
def test_sender_of_a_direct_message_gets_a_receipt_when_it_is_finished(
    office: Office, kind: str, author: str, to: str, event: Any, is_due: bool
) -> None:
    note_id = office.receive(author, NOTE, to)
    with office.agent.home.transaction():
        apply_event(office.agent, Cause(kind, note_id, "pending", 0), event)
    assert homes.list_due_receipts(office.agent) == [office.network.peers[author].address] * is_due
    assert not homes.has_urgent_receipt(office.agent)


@pytest.mark.parametrize(("reuse_count", "age_ms"), [(0, 1), (1, 1), (1, 0), (1, -1)])
def test_publication_for_an_earlier_holder_of_the_name_is_no_outcome(
    office: Office, reuse_count: int, age_ms: int
) -> None:
    if reuse_count:
        office.network.reuse_name("clerk")
        office.agent = office.network.peers["clerk"]
        configure_agent(office.agent)
        attach_journal(office.agent)
        office.network.run_rounds(1, hours=0, only=["clerk", "kay", "ben"])
    _, question_id = office.await_answer("all")
    homes.set_value(office.agent, state_keys.AGENT_ADDED_AT, office.clock.wall_ms() + age_ms)
    answer_id = office.receive("ben", ANSWER, "all", re=question_id)
    assert (office.get_state(answer_id) is None) == (reuse_count > 0 and age_ms > 0)


@pytest.mark.parametrize(("to", "journal_id"), [("all", None), ("clerk", 7)])
def test_released_question_keeps_its_assignment_and_its_journal(
    office: Office, to: str, journal_id: int | None
) -> None:
    question_id = office.receive("ben", QUESTION, to)
    held = Cause("message", question_id, "unaccepted", 0, "Told.", journal_id=journal_id)
    homes.save_cause(office.agent, held)
    with office.agent.home.transaction():
        causes.release_cause(office.agent, held, homes.get_message(office.agent, question_id))
    released = held._replace(state="pending", text="", request_id=question_id)
    assert office.get_cause(question_id) == released


def test_input_without_a_request_gets_one_when_it_is_served_and_an_outcome_does_not(
    office: Office,
) -> None:
    request_ids = []
    for subject, parent_turn in (("input", None), ("outcome", 1)):
        cause = Cause("charter", subject, "passive", 0, parent_turn=parent_turn)
        with office.agent.home.transaction():
            request_ids.append(apply_event(office.agent, cause, "begin").request_id)
    assert list(map(bool, request_ids)) == [True, False]


def test_only_the_request_of_the_running_turn_is_running(office: Office) -> None:
    """REQUEST-2."""
    request_id = office.serve()
    assert [load_state(office.agent, each) for each in ("2", request_id, "z" * 27)] == [
        "cancelled",
        "running",
        "cancelled",
    ]


@pytest.mark.parametrize(
    ("outcome", "state"), [("awaited", "waiting"), ("arrived", "done"), ("handled", "done")]
)
def test_handled_request_waits_only_for_an_awaited_outcome(outcome: Any, state: str) -> None:
    """REQUEST-2."""
    inputs = [Cause("message", "a", "handled", 0), Cause("call", "b", outcome, 0, parent_turn=1)]
    assert derive_state(inputs) == state


@pytest.mark.parametrize(("host", "state"), [("ben", "unaccepted"), ("kay", "pending")])
def test_accept_from_covers_a_later_holder_of_a_name_only_if_it_has_the_same_owner(
    office: Office, host: str, state: str
) -> None:
    """CAUSE-26."""
    network = office.network
    configure_agent(office.agent, accept_from=("reader",))
    with office.agent.home.transaction():
        update_bindings(network.peers["kay"], office.agent.home)
    network.roles["reader"] = (f"agent/{host}",)
    network.reuse_name("reader")
    configure_agent(network.peers["reader"], **SANDBOXED)
    network.run_rounds(2, hours=0)
    assert office.get_state(office.receive("reader", NOTE)) == state
