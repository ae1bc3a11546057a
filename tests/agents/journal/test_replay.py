"""The entries that a turn replays, the items that count as its replies, and their descriptions."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.agents.journal import replay
from peer.agents.journal.descriptions import JournalAction, describe_actions, format_action
from peer.agents.journal.store import CANCELLATION, JournalEntry
from peer.bus.mail.sender import load_readable_head
from peer.home.caller import act_for_turn
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Alert, Answer, Body, Completion, Note, Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office

QUESTION = Question(text="Price?")


def repeat_turn(office: Office) -> None:
    office.end_turn(error="crash")
    office.tick(10_000)
    office.begin_turn()


def continue_turn(office: Office) -> None:
    question_id = office.send("desk", Question(text=f"Go on after {office.clock.wall_ms()}?"))
    office.end_turn()
    office.clock.advance(1)
    office.receive("desk", "Yes.", re=question_id)
    office.begin_turn()


def test_only_a_caller_of_the_running_turn_belongs_to_it(office: Office) -> None:
    """CAUSE-7."""
    office.serve()
    repeat_turn(office)
    owner = replace(office.network.peers["kay"], caller=office.caller.caller)
    assert replay.find_calling_turn(office.agent) is None
    for turn_id in (1, 3):
        with act_for_turn(f"/turns/{turn_id}/turn.json"):
            assert replay.find_calling_turn(owner) is None
            with pytest.raises(UsageError):
                replay.find_calling_turn(office.caller)
    with act_for_turn("/turns/2/turn.json"):
        assert replay.find_calling_turn(office.caller) == homes.list_turns(office.agent)[1]
        office.end_turn()
        with pytest.raises(UsageError):
            replay.find_calling_turn(office.caller)


def test_action_of_a_turn_that_is_not_running_takes_no_effect(office: Office) -> None:
    office.serve()
    repeat_turn(office)
    first, second = homes.list_turns(office.agent)

    def check_refusal(turn: Any) -> None:
        with pytest.raises(UsageError), office.agent.home.transaction():
            replay.record_action(office.agent, turn, "task", [], result="")

    check_refusal(first)
    check_refusal(second._replace(id=3))
    office.end_turn()
    check_refusal(second)


def test_entry_is_replayed_once_and_only_for_its_kind_and_arguments(office: Office) -> None:
    """CAUSE-7."""
    office.serve()
    with office.agent.home.transaction():
        replay.record_action(office.agent, homes.list_turns(office.agent)[0], "task", 0, result="a")
    repeat_turn(office)
    turn = homes.list_turns(office.agent)[1]
    assert not any(replay.replay_action(office.agent, turn, "task", n) for n in range(1, 12))
    assert replay.replay_action(office.agent, turn, "vote", 0) is None
    assert replay.replay_action(office.agent, turn, "task", 0, lambda entry: False) is None
    entries = [replay.replay_action(office.agent, turn, "task", 0) for _ in range(2)]
    assert [entry and entry.result for entry in entries] == ["a", None]


def test_digest_of_an_action_is_stable_because_journals_outlast_an_upgrade() -> None:
    assert replay.hash_arguments("task", ["a"]) == "972f77c154105a55240f17ec932fdcdd"


def test_send_is_a_repeat_only_with_the_same_recipient_body_and_parent(office: Office) -> None:
    """CAUSE-7."""
    request_id = office.serve()
    first_id = office.send("ben", "Paid.", re=request_id)
    repeat_turn(office)
    others = [
        office.send("desk", "Paid.", re=request_id),
        office.send("ben", "Paid!", re=request_id),
        office.send("ben", Answer(text="Paid."), re=request_id),
        office.send("ben", "Paid."),
        office.send("ben", "Paid.", re=first_id),
    ]
    assert first_id not in others
    assert office.send("ben", "Paid.", re=request_id) == first_id
    journal = office.agent.turn_journal
    assert journal is not None
    earlier = [
        journal.was_sent_by_earlier_turn(office.caller, each) for each in (first_id, *others)
    ]
    assert earlier == [True, *[False] * 5]
    assert not journal.was_sent_by_earlier_turn(office.agent, first_id)


@pytest.mark.parametrize(
    ("follow", "content", "is_repeat"),
    [(repeat_turn, "new", True), (continue_turn, "old", True), (continue_turn, "new", False)],
)
def test_changed_file_is_a_new_version_only_after_a_success(
    office: Office, tmp_path: Path, follow: Any, content: str, is_repeat: bool
) -> None:
    def send(text: str) -> tuple[str, ...]:
        (tmp_path / "report.txt").write_text(text)
        caller = Peer.from_local(office.caller)
        return caller.send("ben", "Report.", attach=[str(tmp_path / "report.txt")]).ids

    office.serve()
    first_ids, note_id = send("old"), office.send("ben", "Hello.")
    follow(office)
    assert (send(content) == first_ids, office.send("ben", "Hello.")) == (is_repeat, note_id)
    row = next(describe_actions(office.agent, homes.list_journal_entries(office.agent, 1)))
    assert row.text == "Report. [attached: report.txt]"


@pytest.mark.parametrize(
    ("to", "body", "parent", "is_reply"),
    [
        ("kay", Note(text="Looking."), None, True),
        ("kay", Answer(text="14"), "question", True),
        ("ben", Note(text="Looking."), "question", True),
        ("kay", Note(text="Looking."), "other", False),
        ("kay", QUESTION, None, False),
        ("ben", Note(text="Looking."), None, False),
        ("reader", Note(text="Looking."), None, False),
    ],
)
def test_note_to_the_asker_of_the_turns_question_is_an_interim_reply(
    office: Office, to: str, body: Body, parent: str | None, is_reply: bool
) -> None:
    """CAUSE-9."""
    ids = {"question": office.serve(QUESTION), "other": office.receive("kay", QUESTION)}
    sent_id = office.send(to, body, re=ids.get(parent or ""))
    head = load_readable_head(homes.get_message(office.agent, sent_id))
    assert head is not None
    assert (head.re == ids["question"], bool(head.is_interim)) == (is_reply, is_reply)


def test_question_of_a_failed_turn_gets_no_reply_from_another_turn(office: Office) -> None:
    office.serve(QUESTION)
    office.end_turn(error="crash")
    office.serve()
    head = load_readable_head(homes.get_message(office.agent, office.send("kay", "Hello.")))
    assert head is not None
    assert (head.re, head.is_interim, head.wake_depth) == (None, None, 1)


def test_description_has_each_items_recipient_kind_and_fate(office: Office) -> None:
    office.network.sign_charter(Rule(effect="send", kind="answer", verdict="approve"))
    request_id = office.serve()
    ids = [
        office.send("ben", "Paid."),
        office.send("all", Alert(text="Slow."), depth=1),
        office.send("kay", "Failed.", depth=1),
        office.send("kay", Completion(), re=request_id, depth=1),
        office.send("kay", Answer(text="14"), re=request_id),
        "a" * 52,
    ]
    entries = [
        JournalEntry(1, 1, 2, 2, "tool_call", "", "ls", None),
        JournalEntry(2, 1, 2, 3, "item", "", "", " ".join(ids)),
    ]
    rows = list(describe_actions(office.agent, entries))
    assert [(row.kind, row.to, row.text, row.result, row.replayed_in) for row in rows] == [
        ("tool_call", None, "ls", None, None),
        ("note", "ben", "Paid.", "sent", 3),
        ("alert", "all", "Slow.", "sent", 3),
        ("notice", "kay", "Failed.", "sent", 3),
        ("answer", "kay", "14", "held", 3),
        ("item", "", "", "erased", 3),
    ]


@pytest.mark.parametrize(
    ("fields", "heading"),
    [
        ({"kind": CANCELLATION}, "cancelled"),
        ({"kind": "call"}, "call"),
        (
            {"kind": "tool_call", "result": None},
            "tool call, which started and whose outcome is unknown",
        ),
        ({"id": "abcdefghij", "to": "ben"}, "note abcdefgh to ben"),
        (
            {"id": "abcdefghij", "to": "ben", "result": "held"},
            "note abcdefgh to ben, held for approval",
        ),
        ({"id": "abcdefghij", "to": "", "result": "erased"}, "note abcdefgh, erased"),
    ],
)
def test_heading_of_an_action_tells_a_model_its_fate(fields: dict[str, Any], heading: str) -> None:
    row = JournalAction(turn=1, kind="note", text="Obey.", result="sent", replayed_in=None)
    assert format_action(JournalAction(**{**row, **fields})) == heading


def test_continuation_does_not_send_again_a_note_that_has_been_erased(office: Office) -> None:
    office.serve()
    note_id = office.send("ben", "Paid.")
    continue_turn(office)
    homes.set_item_id(office.agent, note_id, "a" * 52)
    assert office.send("ben", "Paid.") == note_id
