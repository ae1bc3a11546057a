"""A colleague is never taken for the owner, for another colleague, or for a member."""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial

import pytest

from peer import CallPendingError, Peer, Turn
from peer.bus.mail.approvals import build_decision
from peer.bus.mail.send import send_items
from peer.home.storage import state_keys
from peer.interfaces.chat.invitations import remove_person
from peer.trust.approvals.decisions import decide, list_pending
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError
from soma_protocol.messages import Note
from tests.support import homes
from tests.support.colleagues import DEFINITION, Office, find_approval, open_office, serve

__all__ = ["open_office"]
pytestmark = pytest.mark.costly


@pytest.mark.parametrize(
    ("change", "expected"), [("", [1, 0]), ("unlisted", [0, 1]), ("removed", [0, 0])]
)
def test_reminder_goes_to_the_asking_colleague_while_they_have_access(
    open_office, change: str, expected: list[int]
) -> None:
    """PEOPLE-7."""

    def remind(turn: Turn) -> str:
        if not turn.messages:
            return "Bring the linen."
        turn.add_routine("Mention the linen.", at="2h")
        return "Noted."

    office: Office = open_office(is_remote=True)
    office.function = remind
    cleaner = office.join("cleaner")
    office.say(cleaner, "Remind me of the linen.")
    if change == "removed":
        remove_person(office.reader, "cleaner")
    elif change == "unlisted":
        office.define(DEFINITION.replace(', "cleaner"', ""))
    office.run(1)
    office.shop.clock.advance(2 * HOUR_MS + 60_000)
    office.run()
    counts = [sum("Bring the" in text for text in each.texts) for each in (cleaner, office.owner)]
    assert counts == expected


def test_cancellation_by_a_colleague_reports_the_arguments_only_to_the_owner(open_office) -> None:
    """CALL-22."""

    def refund(turn: Turn) -> str:
        turn.call("shop", "POST", "/notes", data={"code": "CONFIDENTIAL"})
        with suppress(CallPendingError):
            turn.call("shop", "POST", "/refunds", data={"code": "CONFIDENTIAL"})
        return ""

    office: Office = open_office()
    office.define(f'{DEFINITION}allow = ["POST /notes"]\n')
    office.function = refund
    cleaner = office.join("cleaner")
    office.say(cleaner, "Refund it.")
    [listing] = office.say(cleaner, "/requests")
    assert "CONFIDENTIAL" not in listing.text
    count = len(office.owner.messages)
    office.say(cleaner, f"/requests cancel {listing.text[:8]}")
    assert any("/notes" in text for text in cleaner.texts)
    assert not any("CONFIDENTIAL" in text for text in cleaner.texts)
    assert any("/notes" in text for text in office.owner.texts[count:])


def test_notes_of_the_owner_and_of_a_colleague_get_separate_turns(open_office) -> None:
    """PEOPLE-2."""
    office: Office = open_office()
    senders = []

    def record(turn: Turn) -> str:
        senders.append([message.sender for message in turn.messages])
        return serve(turn)

    office.function = record
    for person in ("", "cleaner"):
        send_items(office.shop.host, ["clerk"], [Note(text="Hello.")], from_person=person)
    office.run()
    assert senders == [["server"], ["cleaner"]]


def test_decision_of_a_removed_colleague_stays_void_after_a_new_invitation(open_office) -> None:
    """PEOPLE-6."""
    office: Office = open_office()
    office.join("manager")
    office.say(office.owner, "Refund 500")
    [approval] = list_pending(office.shop.host)
    remove_person(office.shop.host, "manager")
    office.invite("manager")
    decision = build_decision(approval, approve=True)
    send_items(office.shop.kay, ["server"], [decision], from_person="manager")
    office.run()
    assert office.bodies == []


def test_reply_to_a_guest_claiming_a_colleagues_name_reaches_only_the_guest(open_office) -> None:
    """PEOPLE-3."""
    office: Office = open_office()
    manager = office.join("manager")
    machine = office.shop.laptop.invite("guest")
    guest = office.shop.open(machine, "guest")
    with closing(guest.home):
        office.others.append(guest)
        office.run(1)
        sent = send_items(guest, ["server"], [Note(text="The code?")], from_person="manager")
        office.run(2)
        Peer.from_local(office.shop.host).reply(sent.ids[0], "I will not tell you.")
        office.run(2)
        assert not any("not tell" in text for text in manager.texts)
        assert any("not tell" in each["text"] for each in machine("inbox", "--json").json)


def test_member_that_takes_a_colleagues_name_gets_none_of_their_mail(open_office) -> None:
    """PEOPLE-3."""
    office: Office = open_office()
    cleaner = office.join("cleaner")
    machine = office.shop.laptop.invite("cleaner")
    member = office.shop.open(machine, "cleaner")
    with closing(member.home):
        office.others.append(member)
        office.run(1)
        office.say(office.owner, "Tell cleaner")
        assert any("arrive early" in text for text in cleaner.texts)
        assert machine("inbox", "--json").json == []


def test_request_that_is_on_its_way_at_a_removal_starts_no_turn(open_office) -> None:
    """PEOPLE-6."""
    office: Office = open_office(is_remote=True)
    office.define(f'{DEFINITION}allow = ["POST /refunds"]\n')
    cleaner = office.join("cleaner")
    remove_person(office.shop.host, "cleaner")
    cleaner.type("Refund 20")  # The bot's machine reads this before it learns of the removal.
    office.run()
    assert office.bodies == []
    assert all(state == "cancelled" for _, state in office.list_requests())


@pytest.mark.parametrize(
    ("name", "answer_counts"), [("owner", [1, 0]), ("cleaner", [0, 1]), ("all", [1, 0])]
)
def test_insight_of_a_turn_is_not_sent_as_a_second_answer(
    open_office, name: str, answer_counts: list[int]
) -> None:
    """PEOPLE-3, KNOW-10."""
    office: Office = open_office()
    phones = {"owner": office.owner, "cleaner": office.join("cleaner")}

    def share(turn: Turn) -> str:
        turn.share("The Kalomi valve sticks below 4 degrees.")
        office.shop.tick(office.shop.agent)
        return "It is too cold."

    office.function = share
    question = "Why does the Kalomi valve stick?"
    if name == "all":
        Peer.from_local(office.shop.host).ask(question)
    else:
        phones[name].type(question)
    office.run()
    answers = [[text for text in each.texts if "Answer from" in text] for each in phones.values()]
    assert list(map(len, answers)) == answer_counts


def test_member_that_takes_a_colleagues_name_gets_their_rights_only_after_removal_and_approval(
    open_office,
) -> None:
    """PEOPLE-8."""
    office: Office = open_office()
    manager = office.join("manager")
    machine = office.shop.laptop.invite("manager")
    member = office.shop.open(machine, "manager")
    with closing(member.home):
        office.others.append(member)
        office.run(1)
        machine("send", "clerk", "Refund 5", "--kind", "question")
        office.say(office.owner, "Refund 500")
        [approval] = list_pending(office.shop.host)
        assert machine("approve", "--json").json == []
        send_items(member, ["server"], [build_decision(approval, approve=True)])
        office.run()
        assert office.bodies == []
        office.owner.press(find_approval(office.owner), "Deny")
        office.run()
        assert not any("amount" in each["text"] for each in machine("inbox", "--json").json)
        assert any("denied by the owner" in text for text in manager.texts)

        remove_person(office.reader, "manager")
        office.run()
        [approval] = list_pending(office.shop.host)
        decide(office.shop.host, approval, approve=True)
        machine("send", "clerk", "Refund 6", "--kind", "question")
        office.run()
        assert [each["fields"]["amount"] for each in machine("approve", "--json").json] == [6]


def test_colleague_neither_reads_nor_cancels_the_request_of_an_agent_with_their_name(
    open_office,
) -> None:
    """PEOPLE-8."""
    office: Office = open_office()
    manager, server = office.join("manager"), office.shop.server
    server.add_agent("manager")
    office.shop.laptop("member", "admit", "manager")
    office.run(1)
    server("send", "clerk", "Refund 5 CONFIDENTIAL", "--kind", "question", "--as", "manager")
    office.run()
    assert "Approve" in find_approval(manager).buttons
    office.say(manager, "/requests")
    assert not any("CONFIDENTIAL" in text for text in manager.texts)
    assert remove_person(office.reader, "manager")[0] == []


def test_colleague_is_not_shown_the_error_of_a_paused_agent(open_office) -> None:
    """PEOPLE-3."""
    office: Office = open_office()
    cleaner = office.join("cleaner")
    homes.set_value(office.shop.agent, state_keys.AGENT_OUTAGE, "CONFIDENTIAL")
    homes.set_value(office.shop.agent, state_keys.AGENT_RETRY_AT, 1 << 44)
    office.run(1)
    receipts = [office.say(phone, "Hello.")[0].text for phone in (cleaner, office.owner)]
    assert ["CONFIDENTIAL" in text for text in receipts] == [False, True]


@pytest.mark.parametrize(
    ("asker", "outcomes"),
    [("cleaner", [False, False]), ("manager", [True, False]), ("owner", [True, True])],
)
def test_turn_for_a_colleague_ends_no_call_or_reminder_of_another_request(
    open_office, asker: str, outcomes: list[bool]
) -> None:
    """PEOPLE-9. An approver may withdraw the call, which they could also deny."""
    office: Office = open_office()
    results: list[bool] = []

    def act(turn: Turn) -> str:
        if turn.messages[0].text.startswith("Refund"):
            turn.add_routine("Check the refund.", at="2h")
        elif turn.messages[0].text == "Drop it.":
            for end in (
                partial(turn.withdraw_call, turn.briefing.held_calls[0].id),
                partial(turn.remove_routine, turn.briefing.routines[0].name),
            ):
                results.append(False)
                with suppress(HumanNeededError):
                    end()
                    results[-1] = True
        return serve(turn)

    office.function = act
    phone = office.owner if asker == "owner" else office.join(asker)
    office.say(office.owner, "Refund 70")
    office.say(phone, "Drop it.")
    assert results == outcomes
    if asker == "cleaner":  # They can end their own.
        office.owner.press(find_approval(office.owner), "Deny")
        office.shop.server("agent", "cancel", "clerk", "reminder-1")
        office.say(phone, "Refund 5")
        office.say(phone, "Drop it.")
        assert results[2:] == [True, True]
