"""A customer's second mail is read before a rule lets any call pass."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Turn
from peer.agents.connections.mailbox import transport
from peer.agents.connections.mailbox.smtp import submit_mail
from peer.agents.definition.config import load_agent_config
from peer.bus.mail.send import send_items
from soma_protocol import HOUR_MS
from soma_protocol.messages import Question
from tests.support import homes
from tests.support.agents.mail_desk import MailDesk, reply
from tests.support.agents.office import configure_agent
from tests.support.agents.till import SHOP
from tests.support.turns import OWNER, AcceptingService

pytestmark = [pytest.mark.posix, pytest.mark.integration]


def add_shop(desk: MailDesk) -> None:
    config = load_agent_config(desk.agent.home)
    connections = (*config.connections, SHOP)
    configure_agent(desk.agent, every="never", connections=connections, routines=config.routines)
    desk.team.services["shop"] = AcceptingService()


def list_states(desk: MailDesk) -> list[str]:
    turns = desk.team.list_turns("host")
    return [call.state for turn in turns for call in homes.list_calls(desk.agent, turn.id)]


@pytest.mark.parametrize(
    ("event", "state"), [("second mail", "held"), ("other mail", "done"), ("outage", "held")]
)
def test_refund_polls_the_thread_of_its_request(desk: MailDesk, event: str, state: str) -> None:
    """CALL-14, CALL-15."""

    def refund(turn: Turn) -> None:
        if event == "outage":
            desk.servers.stop_imap()
        else:
            desk.deliver("Stop, wrong order.", first if event == "second mail" else "")
        turn.call("shop", "POST", "/refunds")

    add_shop(desk)
    desk.act = refund
    first = desk.deliver("Refund order 7.")
    desk.run()
    assert [call.state for call in homes.list_calls(desk.agent)] == [state]


def test_waiting_mails_of_a_thread_share_a_turn_and_keep_their_files(desk: MailDesk) -> None:
    """CAUSE-2."""
    contents: list[bytes] = []

    def answer(turn: Turn) -> str:
        contents.extend(Path(message.attachments[0]).read_bytes() for message in turn.messages)
        return reply(turn)

    desk.define("reply")
    desk.act = answer
    first = desk.deliver("Book this.", attachments={"dates.txt": b"May"})
    desk.deliver("No, this.", first, attachments={"dates.txt": b"June"})
    desk.run(2)
    assert (contents, len(desk.briefings), len(desk.servers.sent)) == ([b"May", b"June"], 1, 1)


def test_owners_chat_line_holds_a_queued_mail_before_its_turn(desk: MailDesk, monkeypatch) -> None:
    """CALL-36."""

    def withdraw(turn: Turn) -> None:
        for call in turn.briefing.held_calls:
            turn.withdraw_call(call.id)

    desk.define("reply")
    desk.act = reply
    desk.deliver("Book May for me.")
    with monkeypatch.context() as patch:
        patch.setattr(
            transport, "submit_mail", lambda _, *rest: submit_mail("smtp://127.0.0.1:1", *rest)
        )
        desk.run()
    desk.act = withdraw
    send_items(desk.team[OWNER], ["host"], [Question(text="May is taken.", is_chat=True)])
    desk.run(3, HOUR_MS)
    assert [call.state for call in homes.list_calls(desk.agent)] == ["withdrawn"]


@pytest.mark.parametrize(
    ("moment", "state"), [("before", "done"), ("after", "held"), ("after, and crashes", "held")]
)
def test_chat_line_holds_a_confined_call_if_the_mail_was_waiting(
    desk: MailDesk, moment: str, state: str
) -> None:
    """CALL-14."""

    def act(turn: Turn) -> str:
        if any(message.mail for message in turn.messages):
            prompts.append(turn.prompt)
            turn.call("shop", "POST", "/refunds")
        elif "crashes" in moment:
            raise RuntimeError("crash")
        return "NO_REPLY"

    prompts: list[str] = []
    desk.define("reply")
    add_shop(desk)
    desk.act = act
    desk.deliver("Refund order 7.")
    desk.team.clock.advance(10_000)
    if moment != "before":
        desk.poll()
    send_items(desk.team[OWNER], ["host"], [Question(text="Do not refund.", is_chat=True)])
    desk.team.network.tick(OWNER)
    if moment == "before":
        desk.team.network.tick("host")
    desk.run(3, 500)
    assert list_states(desk) == [state]
    assert ["Do not refund" in prompt for prompt in prompts] == [False]


@pytest.mark.parametrize(("event", "state"), [("second mail", "held"), ("outage", "done")])
def test_approved_call_polls_the_thread_of_its_request(
    desk: MailDesk, event: str, state: str
) -> None:
    """CALL-15, CALL-36."""

    def pay(turn: Turn) -> str:
        if not list_states(desk):
            turn.call("shop", "POST", "/payouts")
        return "NO_REPLY"

    add_shop(desk)
    desk.act = pay
    first = desk.deliver("Refund order 7.")
    desk.run()
    if event == "outage":
        desk.servers.stop_imap()
    else:
        desk.deliver("Stop, wrong order.", first)
    desk.approve()
    assert list_states(desk) == [state]
