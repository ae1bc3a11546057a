"""A real mailbox continues on the standby, and no mail is answered twice unasked."""

from __future__ import annotations

import time

import pytest

from peer.agents.connections.mailbox.polling import check_mail
from peer.agents.routines.checks import list_due_checks
from tests.support.agents.mail_desk import get_mail_id, reply
from tests.support.mail_agent import define_mailbox, make_poll_due
from tests.support.mail_servers import PASSWORD, MailServers
from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import list_calls, list_made, list_notes, send_approved, take_over

pytestmark = pytest.mark.integration


@pytest.fixture
def servers(tmp_path, office, request):
    with MailServers(tmp_path) as started:
        path = office.directory / "agent.toml"
        rules = '[{call = "reply", per_day = 50}, "move"]'
        mailbox = define_mailbox(started.imap_url, started.smtp_url, rules)
        path.write_text(path.read_text() + mailbox)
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


def serve_mail(office, machine, function=refund_sender):
    with machine.open("books") as agent:
        make_poll_due(agent)
        for routine in list_due_checks(agent):
            check_mail(agent, routine)
    take_turns(machine, function)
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


@pytest.fixture
def awake(monkeypatch):
    """Let a host count as running all the time, although the test does not tick it."""
    monkeypatch.setattr("peer.home.local_peer.LocalPeer.record_return", lambda _: 0)


def list_answered(servers):
    return sorted(recipient[0] for [recipient], _ in servers.sent)


def approve_calls(office):
    """Approve the standby's held calls, send them, and return their notes."""
    rows = office.list_approvals(office.mini, "call")
    for row in rows:
        office.mini("approve", row["id"])
    send_approved(office)
    return [" ".join(row["notes"]) for row in rows]


@pytest.mark.usefixtures("awake")
def test_reply_that_both_sides_write_leaves_once_even_if_approved(office, servers):
    """STANDBY-5, STANDBY-6."""
    with cut_off(office, office.server):
        take_over(office)
        deliver(office, servers, "a")
        for machine in (office.mini, office.server):
            serve_mail(office, machine, reply)
        deliver(office, servers, "b")
        for machine in (office.server, office.server, office.mini):  # A poll files the reply.
            serve_mail(office, machine, reply)
        assert list_answered(servers) == ["a", "b"]
        assert len(approve_calls(office)) == 2
    office.pass_ticks(2)
    approve_calls(office)
    serve_mail(office, office.mini, lambda _: "NO_REPLY")
    deliver(office, servers, "c")
    serve_mail(office, office.mini, reply)
    approve_calls(office)
    assert list_answered(servers) == ["a", "b", "c"]


@pytest.mark.usefixtures("awake")
@pytest.mark.parametrize("is_host_alive", [False, True])
def test_queued_reply_is_held_on_the_standby_and_leaves_once(office, servers, is_host_alive):
    """STANDBY-5, MAIL-10."""
    servers.data_code = 451
    deliver(office, servers, "a")
    serve_mail(office, office.server, reply)
    office.pass_ticks(1)
    servers.data_code = 250
    with cut_off(office, office.server):
        take_over(office)
        if is_host_alive:
            send_approved(office, office.server)
        send_approved(office)
        assert list_answered(servers) == ["a"] * is_host_alive
        [notes] = approve_calls(office)
        assert "server may have made this call" in notes
    office.pass_ticks(2)
    approve_calls(office)
    assert list_answered(servers) == ["a"]


def test_mail_that_only_the_lost_host_has_fetched_is_served(office, servers):
    """STANDBY-3. A mail program has marked it as read."""
    deliver(office, servers, "a")
    with office.server.open("books") as agent:
        make_poll_due(agent)
        check_mail(agent, *list_due_checks(agent))
    with servers.client() as client:
        client.select("INBOX")
        client.store("1", "+FLAGS", "\\Seen")
    take_over(office)
    serve_mail(office, office.mini)
    assert list(list_calls(office)) == ["a"]


def file_and_reply(turn):
    turn.call("mail", "move", data={"id": get_mail_id(turn), "folder": "Archive"})
    return reply(turn)


@pytest.mark.usefixtures("awake")
def test_owner_hears_of_a_mail_that_the_old_host_has_moved_and_not_finished(office, servers):
    """STANDBY-6."""
    with servers.client() as client:
        client.create("Archive")
    with cut_off(office, office.server):
        deliver(office, servers, "a")
        serve_mail(office, office.server, file_and_reply)
        servers.data_code = 451
        deliver(office, servers, "b")
        serve_mail(office, office.server, file_and_reply)
        take_over(office)
    servers.data_code = 250
    office.pass_ticks(2)
    serve_mail(office, office.mini, reply)
    assert (list_answered(servers), approve_calls(office)) == (["a"], [])

    [note] = [text for text in list_notes(office) if text.startswith("server has stopped")]
    assert "to Archive" in note
    assert ("> a@example.com" in note, "> b@example.com: Our stay" in note) == (False, True)
    with servers.client() as client:
        client.select("Archive")
        client.copy("2", "INBOX")
    serve_mail(office, office.mini, reply)
    approve_calls(office)
    assert list_answered(servers) == ["a", "b"]
