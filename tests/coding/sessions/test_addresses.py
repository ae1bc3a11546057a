"""Tests for sending to `PEER/SESSION` with the command line and the Python API."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.sessions.runtime.registry import end_dead_sessions
from peer.home.caller import Caller
from peer.interfaces.reading import count_inbox
from peer.interfaces.views.briefing import build_briefing
from soma_protocol.errors import HumanNeededError, TimedOutError, UsageError
from tests.support.agents.sessions import SessionOpener, make_repository, open_session
from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.integration

__all__ = ["open_session"]


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    """Return a command line that acts as core."""
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    return cli


@pytest.fixture
def core(cli: PeerCli) -> Iterator[Peer]:
    with Peer.open(home=str(cli.home), name="core") as peer:
        yield peer


def test_user_inside_a_repository_reaches_the_session_in_that_repository(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-4."""
    open_session(core.local)
    open_session(core.local, "api")
    make_repository(cli.base, "git@example.org:acme/shop.git")
    sent = cli("send", "core,core/API,core/gone", "hello", "--as", "scout", "--json").json
    assert sent["to"] == ["core"] * 3
    inbox = cli("inbox", "--json").json
    assert [(row["id"], row["from"]) for row in inbox] == [(id, "scout") for id in sent["ids"]]
    assert [row["session"] for row in inbox] == ["shop", "api", "shop"]
    listing = cli("inbox").stdout
    assert "core/api" in listing
    assert "gone" in listing


def test_message_within_one_peer_needs_no_shared_folder_and_can_be_answered(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-11."""
    shop = open_session(core.local)
    api = open_session(core.local, "api")
    (cli.base / "notes.txt").write_text("attached")
    cli.share.rename(cli.base / "unmounted")
    options = ("--kind", "question", "--attach", "notes.txt", "--wait", "processed", "--json")
    sent = cli("send", "core/shop", "ready?", *options).json
    assert sent["state"] == "delivered"
    (question_id,) = sent["ids"]
    assert shop.wake()
    assert [message.trust for message in shop.list_unread()] == ["own"]
    (saved,) = core.save(question_id, str(open_session.base))
    assert Path(saved.path).read_text() == "attached"
    cli("message", "reply", question_id, "to myself", code=2)
    cli("message", "erase", question_id, code=1)
    with pytest.raises(TimedOutError):
        core.wait([question_id], "answer", 0.01)
    shop.reply(question_id, "yes")
    core.wait([question_id], "answer", 0.01)
    assert shop.list_texts() == api.list_texts() == []
    assert [(row["kind"], row["text"]) for row in cli("inbox", "--json").json] == [
        ("answer", "yes")
    ]
    assert cli("message", "trace", question_id, "--json").json["events"]
    assert not cli.share.exists()


def test_message_within_one_peer_never_leaves_the_home_or_returns_to_its_sender(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-11."""
    shop = open_session(core.local)
    sibling = open_session(core.local)
    with pytest.raises(UsageError):
        shop.send("core/shop")
    message_id = shop.send("core/shop-2", "ready?")
    sibling.kill()
    cli.tick_all()
    assert shop.list_texts() == []
    assert core.outbox() == []
    assert not list(cli.share.glob("peers/core/*box/*core*"))
    successor = open_session(core.local)
    assert successor.list_texts() == ["ready?"]
    shop.kill()
    successor.reply(message_id, "yes")
    assert successor.list_texts() == []
    assert open_session(core.local).list_texts() == ["yes"]


def test_message_within_one_peer_is_refused_during_a_halt(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-11."""
    shop = open_session(core.local)
    cli("halt", env={"PEER_NAME": ""})
    cli("send", "core/shop", "hello", code=6)
    assert shop.list_texts() == []


@pytest.mark.parametrize(
    ("to", "code"),
    [("core/gone", 3), ("nobody/shop", 3), ("core", 2), ("scout/", 2), ("scout/a/b", 2)],
)
def test_bad_address_fails_and_sends_nothing_to_the_other_recipients(
    cli: PeerCli, core: Peer, open_session: SessionOpener, to: str, code: int
) -> None:
    shop = open_session(core.local)
    cli("send", f"librarian,core/shop,{to}", "hello", code=code)
    cli("send", "all/shop", "hello", code=2)
    assert core.outbox() == []
    assert shop.list_texts() == []


def test_peer_that_is_bound_to_a_session_lists_and_marks_only_its_messages(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-4."""
    shop = open_session(core.local)
    api = open_session(core.local, "api")
    sent = cli("send", "core/shop,core/api", "hello", "--as", "scout", "--json").json
    shop_id, api_id = sent["ids"]
    core.caller = Caller(shop.id)
    assert [message.id for message in core.inbox()] == [shop_id]
    assert count_inbox(core) == 1
    briefing = build_briefing(core.local)
    assert (shop_id[:8] in briefing, api_id[:8] in briefing) == (True, False)
    core.mark_read([core.message(shop_id)])
    with pytest.raises(HumanNeededError):
        core.mark_read([core.message(api_id)])
    assert core.inbox() == []
    assert [message.id for message in api.read_all()] == [api_id]
    assert [message.id for message in core.inbox(unread=False)] == [shop_id]


def test_inbox_does_not_show_a_message_as_belonging_to_an_ended_session(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-4."""
    shop = open_session(core.local)
    cli("send", "core/shop", "hello")
    assert shop.wake()
    shop.kill()
    end_dead_sessions(core.local)
    assert [row.get("session") for row in cli("inbox", "--json").json] == [None]


def test_send_and_inbox_stay_free_of_pydantic_while_sessions_are_open(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    open_session(core.local)
    cli.tick_all(2)
    cli.warm = False
    for command in (("send", "core/shop", "hello"), ("inbox",), ("send", "scout/api", "hello")):
        assert "pydantic" not in cli(*command, env={"PYTHONPROFILEIMPORTTIME": "1"}).stderr


def test_unknown_session_of_another_peer_is_only_a_warning(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    """SESS-1."""
    with Peer.open(home=str(cli.home), name="scout") as scout:
        open_session(scout.local)
        assert core.send("scout/shop", "hello").warnings == ()
        sent = core.send("scout/shpo", "hello")
        assert (sent.state, len(sent.warnings)) == ("delivered", 1)
        assert len(scout.inbox()) == 2


def test_session_name_without_its_peer_is_refused_with_the_full_address(
    cli: PeerCli, core: Peer, open_session: SessionOpener
) -> None:
    open_session(core.local)
    cli.tick_all(2)
    assert "core/shop" in cli("send", "shop", "hello", "--as", "scout", code=3).stderr
    assert "core/shop" not in cli("send", "blog", "hello", "--as", "scout", code=3).stderr
