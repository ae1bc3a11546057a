"""A real mailbox continues on the standby, and no mail is answered twice unasked."""

from __future__ import annotations

import time

import pytest

from peer.agents.connections.mailbox.polling import check_mail
from peer.agents.routines.checks import list_due_checks
from tests.support.mail_agent import define_mailbox, make_poll_due
from tests.support.mail_servers import PASSWORD, MailServers
from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import list_calls, list_made, take_over

pytestmark = pytest.mark.integration


@pytest.fixture
def servers(tmp_path, office, request):
    with MailServers(tmp_path) as started:
        path = office.directory / "agent.toml"
        path.write_text(path.read_text() + define_mailbox(started.imap_url, started.smtp_url))
        office.server("agent", "add", "books", str(office.directory), "--yes")
        office.server("agent", "secret", "books", "MAIL_PASSWORD", "--file", "-", stdin=PASSWORD)
        office.pass_ticks(1)
        request.getfixturevalue("prepared")
        office.mini("agent", "secret", "books", "MAIL_PASSWORD", "--file", "-", stdin=PASSWORD)
        serve_mail(office, office.server)
        office.pass_ticks(1)
        yield started


def deliver(office, servers, order, ahead_s=0):
    office.offset_ms += 2_000
    received_at = time.time() + office.offset_ms / 1000 + ahead_s
    servers.deliver(f"Refund {order}", sender=f"{order}@example.com", received_at=received_at)


def refund_sender(turn):
    [mail] = [message.mail for message in turn.messages]
    turn.call("shop", "POST", "/refunds", data={"order": mail.sender[0]})
    return "NO_REPLY"


def serve_mail(office, machine):
    with machine.open("books") as agent:
        make_poll_due(agent)
        for routine in list_due_checks(agent):
            check_mail(agent, routine)
    take_turns(machine, refund_sender)
    return sorted(list_made(office))


def test_each_mail_of_a_partition_is_refunded_once_or_held(office, servers):
    """STANDBY-5, STANDBY-6. The mail server's clock is ahead when `e` arrives."""
    server, mini = office.server, office.mini
    with cut_off(office, server):
        take_over(office)
        for order in "abc":
            deliver(office, servers, order)
        with pytest.MonkeyPatch.context() as patch:  # It has been running all the time.
            patch.setattr("peer.home.local_peer.LocalPeer.record_return", lambda _: 0)
            assert serve_mail(office, server) == serve_mail(office, mini) == [*"abc"]
            deliver(office, servers, "d")
            deliver(office, servers, "e", ahead_s=600)
            assert serve_mail(office, server) == [*"abcde"]
    office.pass_ticks(2)
    deliver(office, servers, "f")

    assert serve_mail(office, mini) == [*"abcdef"]
    held = {order: "server HAS MADE" in notes for order, (_, notes) in list_calls(office).items()}
    assert held == dict.fromkeys("abcde", True)
