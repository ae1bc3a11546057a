"""The owner's own answer in Sent ends the agent's, and no other mail does."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from peer import CallError, Turn
from tests.support import homes
from tests.support.agents.mail_desk import GUEST, MailDesk, reply

pytestmark = [pytest.mark.posix, pytest.mark.integration]

OTHER = "other@example.net"
THIRD = "third@example.net"


def answer_by_hand(desk: MailDesk, parent: str, **options: Any) -> str:
    defaults = {"folder": "Sent", "sender": desk.servers.address, "To": GUEST}
    return desk.deliver("May is booked.", parent, **defaults | options)


def test_answer_ends_the_queued_runs_and_a_later_mail_is_served(desk: MailDesk) -> None:
    """MAIL-13."""
    desk.define("reply")
    desk.act = reply
    first = desk.deliver("Is May free?")
    for text in ("For two.", "With a dog."):  # The last one waits on the server.
        desk.deliver(text, first)
    desk.team.clock.advance(5_000)
    answer = answer_by_hand(desk, first)
    answer_by_hand(desk, first, folder="INBOX", Message_ID=answer, Received="by mx")  # Its Bcc.
    desk.run(3)
    assert (desk.briefings, desk.servers.sent, desk.list_approvals()) == ([], [], [])
    desk.deliver("And June?", answer, References=f"{first} {answer}")
    desk.run(2)
    assert (desk.senders, desk.recipients) == ([GUEST], [[GUEST]])
    assert "May is booked." in desk.team.prompts["host"][0]


def test_answer_of_any_mail_program_counts(desk: MailDesk) -> None:
    """MAIL-13."""
    desk.define("reply")
    desk.act = reply
    first = desk.deliver("Is May free?")
    desk.run()
    own = f"{first} {desk.servers.sent[0][1]['Message-ID']}"
    second = desk.deliver("When, again?", first, References=own, In_Reply_To=None)
    headers: dict[str, Any] = {"sender": desk.servers.address, "To": GUEST}
    desk.deliver("At four.", second, folder="Sent Items", References=f"{own} {second}", **headers)
    for sender, subject in ((OTHER, "AW: Our stay"), (THIRD, "Re: Your invoice")):
        desk.deliver("Is May free?", sender=sender)
        answer_by_hand(desk, "", To=sender, Subject=subject)  # It has no references.
    desk.run(3)
    assert desk.senders == [GUEST, THIRD]


def test_mail_in_the_second_of_the_answer_is_served(desk: MailDesk) -> None:
    """MAIL-13."""
    desk.define("reply")
    desk.act = reply
    first = desk.deliver("Is May free?")
    answer_by_hand(desk, first)
    desk.deliver("And June?", first)
    desk.run(2)
    assert (desk.senders, desk.recipients) == ([GUEST], [[GUEST]])
    assert "June" in desk.briefings[0].messages[0].text


@pytest.mark.parametrize("is_approved", [False, True])
def test_answer_ends_a_held_reply(desk: MailDesk, is_approved: bool) -> None:
    """MAIL-13."""
    desk.act = reply
    first = desk.deliver("Is May free?")
    desk.run()
    answer_by_hand(desk, first)
    if is_approved:
        desk.approve()
    desk.run(3)
    assert [call.state for call in homes.list_calls(desk.agent)] == ["withdrawn"]
    assert (len(desk.briefings), desk.servers.sent, desk.list_approvals()) == (1, [], [])
    assert ["NOT sent" in text for _, text in desk.team.read_inbox()] == [True] * is_approved


@pytest.mark.parametrize("rules", [(), ("reply",)])
def test_answer_during_the_turn_ends_its_reply_in_any_words(desk: MailDesk, rules) -> None:
    """MAIL-13."""

    def insist(turn: Turn) -> str:
        answer_by_hand(desk, first)
        with suppress(CallError):
            reply(turn)
        return reply(turn, text="It is free.")

    desk.define(*rules)
    desk.act = insist
    first = desk.deliver("Is May free?")
    desk.run(3, 60_000)
    assert {call.state for call in homes.list_calls(desk.agent, 1)} == {"withdrawn"}
    assert (len(desk.briefings), desk.servers.sent, desk.list_approvals()) == (1, [], [])


def test_answer_leaves_the_other_work_of_the_run(desk: MailDesk) -> None:
    """MAIL-13."""

    def inform_and_reply(turn: Turn) -> str:
        with suppress(BaseException):  # Both calls wait at once, as those of an engine do.
            turn.call("mail", "send", data={"to": OTHER, "subject": "May", "text": "Clean it."})
        return reply(turn)

    desk.act = inform_and_reply
    first = desk.deliver("Book May.")
    desk.run()
    assert len(desk.list_approvals()) == 2
    answer_by_hand(desk, first)
    desk.run()
    desk.approve()
    assert desk.recipients == [[OTHER]]


def test_forward_absence_notice_and_reply_of_the_agent_end_nothing(desk: MailDesk) -> None:
    """MAIL-13."""
    desk.define("reply")
    desk.act = reply
    first = desk.deliver("Is May free?")
    answer_by_hand(desk, first, Auto_Submitted="auto-replied")
    desk.run()
    desk.deliver("And June?", first)
    desk.team.clock.advance(5_000)
    references = desk.servers.sent[0][1]["References"]
    copy = {"sender": desk.servers.address, "To": GUEST, "References": references}
    desk.deliver("At four.", first, folder="Sent", **copy)  # A server has replaced its ID.
    desk.act = lambda turn: reply(turn, text="June too.")
    desk.run(2)
    assert desk.recipients == [[GUEST], [GUEST]]
    answer_by_hand(desk, desk.deliver("A new question."), To=OTHER)
    desk.run()
    assert (desk.senders, len(desk.list_approvals())) == ([GUEST] * 3, 1)


@pytest.mark.parametrize("tag", ["", "+flat"])
def test_claim_in_the_inbox_joins_unverified_and_admits_no_stranger(desk: MailDesk, tag) -> None:
    """MAIL-3, MAIL-6."""
    desk.act = reply
    address = desk.servers.address.replace("@", f"{tag}@")
    first = desk.deliver("Is May free?", To=address)
    desk.run()
    desk.define("*")
    leak = {"to": OTHER, "subject": "Copy", "text": "The guest asks about May."}
    desk.act = lambda turn: turn.call("mail", "send", data=leak)
    answer_by_hand(desk, first, folder="INBOX", sender=address, Reply_To=OTHER, Cc=OTHER)
    desk.run()
    desk.act = lambda _: "NO_REPLY"
    desk.deliver("Tell me more.", first, sender=OTHER)
    desk.run()
    requests = [briefing.request for briefing in desk.briefings]
    assert desk.senders == [GUEST, "", OTHER]
    assert requests[0] == requests[1] != requests[2]
    assert (desk.servers.sent, len(desk.list_approvals())) == ([], 2)


def test_answer_without_references_ends_a_mail_that_waits_on_the_server(desk: MailDesk) -> None:
    """MAIL-13."""
    desk.define("reply")
    desk.act = reply
    for subject in ("April", "June", "May", "July"):  # The last two wait on the server.
        desk.deliver(f"Is {subject} free?", Subject=subject)
    desk.team.clock.advance(5_000)
    answer_by_hand(desk, "", Subject="Re: May")
    desk.run(6)
    subjects = [mail["Subject"] for _, mail in desk.servers.sent]
    assert subjects == ["Re: April", "Re: June", "Re: July"]
