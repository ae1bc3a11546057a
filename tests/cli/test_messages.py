"""Terms, taking back, erasing, conversations and searching, as they are typed."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.formatting.terminal import display_width
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_a_message_says_until_when_it_is_of_use(peer: PeerCli) -> None:
    """AGE-9: shown as what its author says."""
    peer("send", "--as", "core", "scout", "soon over", "--expires", "90m")
    peer("send", "--as", "core", "scout", "as usual")
    peer.tick_all()
    rows = peer("inbox", "--as", "scout", "--json").json
    assert [row["expires"] is None for row in rows] == [False, True]
    assert "expires 20" in peer("inbox", "--as", "scout").stdout
    for wrong in ("soon", "0m", "-1d", "366d", "1.5h", "1000000m", ""):
        peer("send", "--as", "core", "scout", "x", "--expires", wrong, code=2)


def test_a_number_out_of_range_is_told_its_range(peer: PeerCli) -> None:
    for words, said in (
        (["send", "scout", "x", "--priority", "9"], "peer: --priority goes from 0 to 4;"),
        (["send", "scout", "x", "--priority", "high"], "peer: --priority goes from 0 to 4;"),
        (["feed", "--limit", "0"], "peer: --limit goes from 1 to 10000;"),
        (["quarantine", "show", "0"], "peer: n goes from 1 on;"),
    ):
        assert peer(*words, "--as", "core", code=2).stderr.startswith(said)


def test_the_settings_say_for_how_long_messages_are_offered(peer: PeerCli) -> None:
    """AGE-8: where `--expires` says nothing."""
    (peer.get_peer_dir("core") / "settings.toml").write_text("[messages]\nexpires_days = 3\n")
    peer("send", "--as", "core", "scout", "for three days")
    (row,) = peer("outbox", "--as", "core", "--json").json
    assert row["expires"] > row["at"]


def test_what_cannot_be_taken_back_says_what_is_still_possible(peer: PeerCli) -> None:
    sent = peer("send", "--as", "core", "scout", "hello", "--json").json["ids"][0]
    said = peer("outbox", "cancel", sent, "--as", "core", code=1).stderr
    assert "on its way" in said
    assert "--expires" in said
    assert "--reply-to" in said
    peer.tick_all(2)
    assert "was received" in peer("outbox", "cancel", sent, "--as", "core", code=1).stderr
    peer("outbox", "cancel", sent, "--as", "scout", code=2)
    published = peer("share", "--as", "core", "news", "--json").json["ids"][0]
    assert "peer erase" in peer("outbox", "cancel", published, "--as", "core", code=1).stderr


def test_what_was_published_is_erased(peer: PeerCli) -> None:
    """ERASE-1, ERASE-3: exit 3 for an unknown id, 2 for a message and for what is not mine."""
    (id,) = peer("share", "--as", "core", "a slip", "--topic", "metal", "--json").json["ids"]
    (message,) = peer("send", "--as", "core", "scout", "hello", "--json").json["ids"]
    peer.tick_all(2)
    peer("erase", "--as", "core", "zzzzzz", code=3)
    assert "outbox cancel" in peer("erase", "--as", "core", message, code=2).stderr
    peer("erase", "--as", "scout", id, code=2)
    done = peer("erase", "--as", "core", id[:8], "--json").json
    assert (done["id"], done["state"], done["share"]) == (id, "erased", "delivered")
    assert "was erased before" in peer("erase", "--as", "core", id).stdout
    assert not [f for f in peer.share.rglob("*.page") if b"a slip" in f.read_bytes()]
    peer.tick_all()
    rows = {row["id"]: row for row in peer("feed", "--as", "scout", "--json").json}
    assert (rows[id]["text"], rows[id]["erased"]) == ("", True)
    assert rows[done["by"]]["erases"] == [id]
    said = peer("feed", "--as", "scout").stdout
    assert "(erased by its author)" in said
    assert f"erased {id[:8]}" not in said, "one of the two is enough"
    newest = peer("feed", "--as", "scout", "--limit", "1").stdout
    assert f"erased {id[:8]}" in newest, "where the other does not stand beside it"
    (other,) = peer("share", "--as", "core", "another", "--json").json["ids"]
    assert "the others delete it at their next tick" in peer("erase", "--as", "core", other).stdout
    (third,) = peer("share", "--as", "core", "a third", "--json").json["ids"]
    peer.share.rename(peer.base / "away")
    assert "as soon as it can be reached" in peer("erase", "--as", "core", third).stdout


def test_mail_is_found_by_its_words(peer: PeerCli) -> None:
    peer("send", "--as", "core", "scout", "copper conducts\nheat")
    peer("send", "--as", "scout", "core", "so does tin")
    peer.tick_all(2)
    (row,) = peer("search", "copper", "heat", "--as", "scout", "--json").json
    assert (row["from"], row["snippet"]) == ("core", "copper conducts heat")
    assert row["text"] == "copper conducts\nheat"
    (sent,) = peer(
        "search", "tin", "--from", "scout", "--since", "1d", "--as", "scout", "--json"
    ).json
    assert sent["to"] == "core"
    assert "copper conducts heat" in peer("search", "copp", "--as", "core").stdout
    assert "Nothing found" in peer("search", "zinc", "--as", "core").stdout
    for odd in ('"', "🙂", "", "x " * 40):
        peer("search", odd, "--as", "core", code=2)
    for odd in ('a" OR "b', "NEAR(", "text:copper", "é*"):
        peer("search", odd, "--as", "core")
    peer("search", "--as", "core", code=2)
    (row,) = peer("inbox", "--as", "scout", "--json").json
    assert row["read"] is False


def test_a_search_that_finds_nothing_tells_of_encrypted_messages(peer: PeerCli) -> None:
    assert "encrypted" not in peer("search", "copper", "--as", "core").stdout
    peer("send", "--as", "core", "scout", "copper conducts", "--encrypt")
    peer.tick_all(2)
    for name in ("core", "scout"):
        assert (
            "1 encrypted message is not searched" in peer("search", "copper", "--as", name).stdout
        )
    peer("send", "--as", "core", "scout", "tin, too", "--encrypt")
    assert (
        "2 encrypted messages are not searched" in peer("search", "copper", "--as", "core").stdout
    )
    said = peer("search", "copper", "--from", "librarian", "--as", "core").stdout
    assert "encrypted" not in said
    assert peer("search", "copper", "--as", "core", "--json").json == []
    assert "Encrypted messages are not searched" in " ".join(
        peer("search", "--help").stdout.split()
    )


def test_urgent_messages_stand_first_in_the_inbox(peer: PeerCli) -> None:
    peer("send", "--as", "core", "scout", "whenever", "--priority", "4")
    peer("send", "--as", "core", "scout", "at once", "--priority", "0")
    peer.tick_all()
    said = peer("inbox", "--as", "scout").stdout
    assert said.index("at once") < said.index("whenever")
    assert said.count("urgent") == 1
    rows = peer("inbox", "--as", "scout", "--json").json
    assert [row["priority"] for row in rows] == [4, 0]


def test_a_terminal_shows_folded_and_harmless_text(peer: PeerCli) -> None:
    """Wide characters count twice; a pipe gets each line whole."""
    nasty = "\x1b[31mred\x1b[0m \u202egnp.exe \u200b \x07" + " 電池" * 40
    (peer.base / "text").write_text(nasty)
    (id,) = peer("send", "--as", "core", "scout", "--file", "text", "--json").json["ids"]
    peer("send", "--as", "scout", "core", "x" * 300)
    peer.tick_all(2)
    for words in (["read", id], ["inbox", "--all"], ["thread", id], ["search", "電池"]):
        said = run_on_terminal(peer, [*words, "--as", "scout"], columns=60)
        assert "\x1b[31m" not in said
        for char in ("\u202e", "\u200b", "\x07", "\t"):
            assert char not in said
        rows = [row for row in said.splitlines() if row.lstrip().startswith("|")]
        assert len(rows) > 1
        assert max(map(display_width, rows)) <= 60
    piped = peer("read", id, "--as", "scout").stdout
    assert sum("電池" in row for row in piped.splitlines()) == 1
    assert "<1b>[31mred" in piped
    (row,) = [r for r in peer("inbox", "--all", "--as", "scout", "--json").json if r["id"] == id]
    assert row["text"] == nasty


def test_a_conversation_is_shown_with_its_depth(peer: PeerCli) -> None:
    (first,) = peer("send", "--as", "core", "scout", "first", "--json").json["ids"]
    peer.tick_all(2)
    peer("reply", first, "second", "--as", "scout")
    peer.tick_all(2)
    rows = peer("thread", first, "--as", "core", "--json").json
    assert [(row["text"], row["level"], row["orphan"]) for row in rows] == [
        ("first", 0, False),
        ("second", 1, False),
    ]
    assert "\n    | second" in peer("thread", first, "--as", "core").stdout
    orphan = peer("send", "--as", "core", "scout", "lost", "--reply-to", first, "--json").json
    peer("thread", orphan["ids"][0][:6], "--as", "core")
    peer("thread", "zzzzzz", "--as", "core", code=3)
