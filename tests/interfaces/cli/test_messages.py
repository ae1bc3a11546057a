"""Message expiry, cancelling, erasing, threads and search on the command line."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.interfaces.formatting.terminal import display_width
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal
from tests.support.plaintext import read_own_feed


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_out_of_range_number_error_states_allowed_range(peer: PeerCli) -> None:
    for args, expected in (
        (
            ["send", "scout", "x", "--priority", "9"],
            "peer: --priority must be a number from 0 to 4;",
        ),
        (
            ["send", "scout", "x", "--priority", "high"],
            "peer: --priority must be a number from 0 to 4;",
        ),
        (["knowledge", "feed", "--limit", "0"], "peer: --limit must be a number from 1 to 10000;"),
    ):
        assert peer(*args, "--as", "core", code=2).stderr.startswith(expected)


@pytest.mark.costly
def test_cancelling_delivered_item_fails_and_suggests_alternatives(peer: PeerCli) -> None:
    sent = peer("send", "--as", "core", "scout", "hello", "--json").json["ids"][0]
    stderr = peer("message", "erase", sent, "--as", "core", code=1).stderr
    assert "already signed and sent" in stderr
    assert "--reply-to" in stderr
    peer.tick_all(2)
    assert "already received" in peer("message", "erase", sent, "--as", "core", code=1).stderr
    peer("message", "erase", sent, "--as", "scout", code=2)


@pytest.mark.integration
def test_erase_removes_own_published_item_everywhere(peer: PeerCli) -> None:
    """ERASE-1, ERASE-3: an unknown ID exits with 3; another peer's item with 2."""
    (id,) = peer("knowledge", "add", "--as", "core", "a slip", "--topic", "metal", "--json").json[
        "ids"
    ]
    (message,) = peer("send", "--as", "core", "scout", "hello", "--json").json["ids"]
    peer.tick_all(2)
    peer("message", "erase", "--as", "core", "zzzzzz", code=3)
    assert "already received" in peer("message", "erase", "--as", "core", message, code=1).stderr
    peer("message", "erase", "--as", "scout", id, code=2)
    erasure = peer("message", "erase", "--as", "core", id[:8], "--json").json
    assert (erasure["id"], erasure["state"], erasure["share"]) == (id, "erased", "delivered")
    assert peer("message", "erase", "--as", "core", id, "--json").json["erasure_id"] is None, (
        "no second erasure"
    )
    assert b"a slip" not in read_own_feed(peer.home, "core")
    peer.tick_all()
    rows = {row["id"]: row for row in peer("knowledge", "feed", "--as", "scout", "--json").json}
    assert (rows[id]["text"], rows[id]["erased"]) == ("", True)
    assert rows[erasure["erasure_id"]]["erases"] == [id]
    feed = peer("knowledge", "feed", "--as", "scout").stdout
    assert "(erased by its author)" in feed
    assert f"erased {id[:8]}" not in feed, "the erasure notice is redundant"
    newest = peer("knowledge", "feed", "--as", "scout", "--limit", "1").stdout
    assert f"erased {id[:8]}" in newest, "the notice is shown if the item is not"
    (other,) = peer("knowledge", "add", "--as", "core", "another", "--json").json["ids"]
    assert other in peer("message", "erase", "--as", "core", other).stdout
    assert b"another" not in read_own_feed(peer.home, "core")
    (third,) = peer("knowledge", "add", "--as", "core", "a third", "--json").json["ids"]
    peer.share.rename(peer.base / "away")
    assert peer("message", "erase", "--as", "core", third, "--json").json["share"] == "queued"


@pytest.mark.costly
def test_inbox_lists_urgent_messages_first(peer: PeerCli) -> None:
    peer("send", "--as", "core", "scout", "whenever", "--priority", "4")
    peer("send", "--as", "core", "scout", "at once", "--priority", "0")
    peer.tick_all()
    stdout = peer("inbox", "--as", "scout").stdout
    assert stdout.index("at once") < stdout.index("whenever")
    assert stdout.count("urgent") == 1
    rows = peer("inbox", "--as", "scout", "--json").json
    assert [row["priority"] for row in rows] == [4, 0]


@pytest.mark.integration
def test_message_text_is_wrapped_and_escaped_on_terminal(peer: PeerCli) -> None:
    """Wide characters take two columns, and piped output is not wrapped."""
    hostile = "\x1b[31mred\x1b[0m \u202egnp.exe \u200b \x07" + " 電池" * 40
    (peer.base / "text").write_text(hostile)
    (id,) = peer("send", "--as", "core", "scout", "--file", "text", "--json").json["ids"]
    peer("send", "--as", "scout", "core", "x" * 300)
    peer.tick_all(2)
    for args in (
        ["message", "show", id],
        ["inbox", "--all"],
        ["message", "show", id],
    ):
        screen = run_on_terminal(peer, [*args, "--as", "scout"], columns=60)
        assert "\x1b[31m" not in screen
        for char in ("\u202e", "\u200b", "\x07", "\t"):
            assert char not in screen
        rows = [row for row in screen.splitlines() if row.lstrip().startswith("|")]
        assert len(rows) > 1
        assert max(map(display_width, rows)) <= 60
    piped = peer("message", "show", id, "--as", "scout").stdout
    assert sum("電池" in row for row in piped.splitlines()) == 1
    assert "<1b>[31mred" in piped
    (row,) = [r for r in peer("inbox", "--all", "--as", "scout", "--json").json if r["id"] == id]
    assert row["text"] == hostile


@pytest.mark.integration
def test_thread_indents_replies_by_depth(peer: PeerCli) -> None:
    (first,) = peer("send", "--as", "core", "scout", "first", "--json").json["ids"]
    peer.tick_all(2)
    peer("message", "reply", first, "second", "--as", "scout")
    peer.tick_all(2)
    rows = peer("message", "show", first, "--as", "core", "--json").json["conversation"]
    assert [(row["text"], row["level"], row["orphan"]) for row in rows] == [
        ("first", 0, False),
        ("second", 1, False),
    ]
    assert "\n    | second" in peer("message", "show", first, "--as", "core").stdout
    orphan = peer("send", "--as", "core", "scout", "lost", "--reply-to", first, "--json").json
    peer("message", "show", orphan["ids"][0][:6], "--as", "core")
    peer("message", "show", "zzzzzz", "--as", "core", code=3)
