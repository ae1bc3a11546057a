"""The replies that end the wait for a question, and the continuation of its request."""

from __future__ import annotations

from typing import Any

import pytest

from peer.agents.runner.control import cancel_turn
from peer.agents.turns import outcomes
from peer.agents.turns.store import Cause
from peer.trust.governance.muting import set_muted
from soma_protocol import DAY_MS
from soma_protocol.messages import Answer, Body, Completion, Note, Question
from tests.support import homes
from tests.support.agents.office import Office

NOTE, ANSWER = Note(text="Looking."), Answer(text="14")
INTERIM: dict[str, Any] = {"is_interim": True}


@pytest.mark.parametrize(
    ("to", "author", "body", "options", "expected"),
    [
        ("ben", "ben", ANSWER, {}, ("pending", "handled", "arrived")),
        ("ben", "ben", NOTE, {}, ("pending", "handled", "arrived")),
        ("ben", "ben", NOTE, {"depth": 1}, ("pending", "handled", "arrived")),
        ("ben", "ben", ANSWER, INTERIM, ("waiting", "awaited", "arrived")),
        ("ben", "ben", Completion(), {"depth": 1}, ("pending", "handled", None)),
        ("ben", "ben", Question(text="Which?"), {}, ("waiting", "awaited", "pending")),
        ("ben", "kay", ANSWER, {}, ("waiting", "awaited", "pending")),
        ("ben", "eve", ANSWER, {}, ("waiting", "awaited", None)),
        ("kay", "desk", ANSWER, {}, ("pending", "handled", "arrived")),
        ("kay", "desk", NOTE, {"depth": 1}, ("waiting", "awaited", "passive")),
        ("kay", "ben", ANSWER, {}, ("waiting", "awaited", "pending")),
    ],
)
def test_only_the_last_reply_of_the_asked_peer_continues_a_request(
    office: Office, to: str, author: str, body: Body, options: dict[str, Any], expected: object
) -> None:
    """CAUSE-9, HOSTED-17. `expected` has the states of the request, the wait and the reply."""
    request_id, question_id = office.await_answer(to)
    reply_id = office.receive(author, body, re=question_id, **options)
    wait = office.get_state(question_id, "silence")
    assert (office.get_state(request_id), wait, office.get_state(reply_id)) == expected


@pytest.mark.parametrize(("options", "depth"), [({}, 0), ({"depth": 1}, 1)])
def test_persons_reply_starts_a_new_chain_but_an_automatic_one_does_not(
    office: Office, options: dict[str, Any], depth: int
) -> None:
    """CAUSE-4."""
    _, question_id = office.await_answer()
    office.receive("ben", NOTE, re=question_id, **options)
    assert office.begin_turn().depth == depth + 1


def test_late_interim_reply_restarts_the_wait_unless_the_last_reply_has_come(
    office: Office,
) -> None:
    request_id, question_id = office.await_answer()
    office.tick(DAY_MS)
    office.begin_turn()
    office.end_turn()
    office.receive("ben", NOTE, re=question_id, **INTERIM)
    office.tick(DAY_MS - 1)
    assert office.get_state(question_id, "silence") == "awaited"
    assert office.get_state(request_id) == "handled"
    office.receive("ben", ANSWER, re=question_id)
    assert office.get_state(request_id) == "pending"


@pytest.mark.parametrize("is_last_interim", [False, True])
@pytest.mark.parametrize("gap_ms", [0, 1])
def test_newest_reply_decides_whether_a_reopened_question_is_settled(
    office: Office, is_last_interim: bool, gap_ms: int
) -> None:
    _, question_id = office.await_answer()
    office.receive("ben", NOTE, re=question_id, is_interim=not is_last_interim)
    office.clock.advance(gap_ms)
    office.receive("ben", ANSWER, re=question_id, is_interim=is_last_interim)
    other_id = office.receive("kay", NOTE, re=question_id)
    office.receive("ben", NOTE, re=other_id, thread=question_id)
    office.receive("ben", Question(text="Which?"), re=question_id)
    office.change_cause(question_id, "silence", state="awaited")
    office.tick()
    assert office.get_state(question_id, "silence") == ("awaited" if is_last_interim else "handled")


def test_interim_reply_that_was_overtaken_does_not_reopen_its_question(office: Office) -> None:
    office.serve()
    office.send("kay", Question(text="Tone?"))
    question_id = office.send("ben", Question(text="Price?"))
    office.end_turn()
    office.clock.advance(1)
    office.receive("ben", ANSWER, re=question_id)
    office.network.clock.shift_wall_clock(-1)
    office.receive("ben", NOTE, re=question_id, **INTERIM)
    assert office.get_state(question_id, "silence") == "handled"


def test_reply_to_a_cancelled_request_is_no_cause(office: Office) -> None:
    """CAUSE-10."""
    _, question_id = office.await_answer()
    cancel_turn(office.agent)
    assert office.get_state(office.receive("ben", ANSWER, re=question_id)) is None


def test_replies_of_a_replaced_request_are_dropped(office: Office) -> None:
    request_id, question_id = office.await_answer()
    first_id = office.receive("ben", NOTE, re=question_id, **INTERIM)
    office.change_cause(request_id, state="dropped")
    assert office.get_state(office.receive("ben", ANSWER, re=question_id)) is None
    office.tick(DAY_MS)
    assert office.get_state(first_id) == "dropped"


def test_wait_ends_after_exactly_a_day(office: Office) -> None:
    """CAUSE-9."""
    request_id, question_id = office.await_answer()
    office.tick(DAY_MS - 1)
    assert office.get_state(request_id) == "waiting"
    office.tick(1)
    assert office.get_state(request_id) == "pending"
    assert {"ben", question_id[:8]} <= {*office.get_cause(question_id, "silence").text.split()}


@pytest.mark.parametrize("fate", ["muted", "left", "paused", "erased"])
def test_wait_ends_at_once_if_no_answer_can_come(office: Office, fate: str) -> None:
    request_id, question_id = office.await_answer()
    if fate == "muted":
        set_muted(office.agent.home, office.network.peers["ben"].address)
    elif fate == "erased":
        homes.set_item_id(office.agent, question_id, "a" * 52)
    else:
        homes.change_neighbour(office.agent, "ben", lifecycle=fate)
    with office.agent.home.transaction():
        outcomes.expire_questions(office.agent)
        outcomes.continue_requests(office.agent)
    assert office.get_state(request_id) == ("waiting" if fate == "paused" else "pending")


def test_only_the_wait_for_a_question_expires(office: Office) -> None:
    for kind in ("call", "task"):
        homes.save_cause(office.agent, Cause(kind, "a", "awaited", 0, parent_turn=1))
    with office.agent.home.transaction():
        outcomes.expire_questions(office.agent)
    assert [office.get_state("a", kind) for kind in ("call", "task")] == ["awaited"] * 2


@pytest.mark.parametrize(
    ("before", "depth", "after"),
    [
        ("waiting", 9, "pending"),
        ("waiting", 10, "held"),
        ("waiting", 11, "held"),
        ("handled", 0, "pending"),
        ("waiting handled", 0, "pending handled"),
        ("waiting failed", 0, "pending failed"),
        ("handled failed", 0, "handled failed"),
        ("handled unaccepted", 0, "pending unaccepted"),
        ("waiting pending", 0, "waiting pending"),
        ("waiting held", 0, "waiting held"),
    ],
)
def test_outcome_continues_the_requests_of_its_journal_that_are_at_rest(
    office: Office, before: Any, depth: int, after: str
) -> None:
    """CAUSE-4, CAUSE-9."""
    states = before.split()
    for number, state in enumerate(states):
        homes.save_cause(office.agent, Cause("other", str(number), state, 0, journal_id=300))
    outcome = Cause("task", "done", "arrived", 0, depth=depth, parent_turn=1, journal_id=300)
    homes.save_cause(office.agent, outcome)
    for other_id in (299, 301):
        other = outcome._replace(subject=str(other_id), state="awaited", journal_id=other_id)
        homes.save_cause(office.agent, other)
    with office.agent.home.transaction():
        outcomes.continue_requests(office.agent)
    assert [office.get_state(str(n), "other") for n in range(len(states))] == after.split()


def test_only_the_questions_of_a_running_turn_are_awaited(office: Office) -> None:
    office.serve()
    note_id = office.send("ben", "Hello.")
    [manual_id] = office.network.send("clerk", "ben", Question(text="By hand?")).ids
    office.end_turn()
    with office.agent.home.transaction():
        outcomes.await_outcome(office.agent, "silence", "late")
    assert [office.get_state(each, "silence") for each in (note_id, manual_id, "late")] == [
        None
    ] * 3


@pytest.mark.parametrize(
    ("body", "depth", "state"),
    [
        (Answer(text="14", insights=("a" * 26,)), 1, "awaited"),
        (Answer(text="14", insights=("a" * 26,)), 0, "handled"),
        (ANSWER, 1, "handled"),
        (NOTE, 1, "handled"),
    ],
)
def test_only_a_match_does_not_end_the_wait(
    office: Office, body: Body, depth: int, state: str
) -> None:
    _, question_id = office.await_answer("all")
    reply_id = office.receive("ben", body, re=question_id, depth=depth)
    office.change_cause(question_id, "silence", state="awaited")
    with office.agent.home.transaction():
        outcomes.settle_reordered_questions(office.agent)
    assert (office.get_state(reply_id), office.get_state(question_id, "silence")) == (
        "arrived",
        state,
    )


def test_question_whose_message_is_lost_does_not_stop_the_others(office: Office) -> None:
    office.serve()
    lost_id, question_id = (office.send(to, Question(text="Price?")) for to in ("kay", "ben"))
    office.end_turn()
    office.receive("ben", ANSWER, re=question_id)
    office.change_cause(question_id, "silence", state="awaited")
    homes.set_item_id(office.agent, lost_id, "a" * 52)
    with office.agent.home.transaction():
        outcomes.settle_reordered_questions(office.agent)
    states = [office.get_state(each, "silence") for each in (lost_id, question_id)]
    assert states == ["awaited", "handled"]
