"""Publishing as it is typed: what goes out, who sees it where, and what is refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_what_was_learned_answers_a_question(peer: PeerCli) -> None:
    peer(
        *("share", "--as", "librarian", "copper conducts", "--topic", "metal"),
        *("--topic", "physics", "--confidence", "0.9"),
    )
    peer.tick_all()
    asked = peer("ask", "--as", "core", "what conducts?", "--topic", "metal").stdout.strip()
    peer.tick_all(2)
    answers = peer("inbox", "--as", "core", "--json").json
    assert {row["kind"] for row in answers} == {"answer"}
    assert all(row["re"] == asked and row["auto"] for row in answers)
    assert "copper conducts" in answers[0]["text"], "the claim itself stands in the text"
    assert "automatic" in peer("inbox", "--as", "core").stdout


def test_the_feed_shows_what_was_published_newest_first(peer: PeerCli) -> None:
    claim = peer("share", "--as", "librarian", "copper conducts", "--topic", "metal").stdout.strip()
    peer("announce", "--as", "librarian", "I sort the alloys", "--topic", "metal")
    peer("alert", "--as", "librarian", "my disk is full", "--severity", "critical")
    peer.tick_all()
    peer("knowledge", "endorse", "--as", "core", claim[:8])
    peer("knowledge", "dispute", "--as", "scout", claim, "--because", "not this alloy")
    peer.tick_all()
    rows = peer("feed", "--as", "core", "--json").json
    kinds = [row["kind"] for row in rows]
    assert sorted(kinds) == ["alert", "announcement", "dispute", "endorsement", "insight"]
    assert kinds[-3:] == ["alert", "announcement", "insight"]
    insight = rows[-1]
    assert (insight["topics"], insight["confidence"], insight["trust"]) == (
        ["metal"],
        0.5,
        "admitted",
    )
    assert rows[-3]["severity"] == "critical"
    assert {row["re"] for row in rows[:2]} == {claim}
    assert "not this alloy" in [row["text"] for row in rows]
    of_one = peer("feed", "librarian", "--as", "core", "--json", "--limit", "2").json
    assert [row["kind"] for row in of_one] == ["alert", "announcement"]
    shown = peer("feed", "--as", "core").stdout
    assert "confidence 0.5" in shown
    assert "Nothing published by" in peer("feed", "stranger", "--as", "core").stdout


def test_an_alert_is_no_message_but_waits_for_a_human(peer: PeerCli) -> None:
    peer("alert", "--as", "librarian", "my disk is full", "--severity", "critical")
    peer.tick_all()
    (row,) = peer("attention", "--as", "core", "--json").json
    assert row["level"] == "human"
    assert "my disk is full" in row["text"]
    assert row["mend"]
    for command in ("attention", "status"):
        assert "my disk is full" in peer(command, "--as", "core").stdout


def test_only_what_others_published_can_be_judged(peer: PeerCli) -> None:
    mine = peer("share", "--as", "core", "iron rusts", "--topic", "metal").stdout.strip()
    peer("knowledge", "endorse", "--as", "core", mine, code=2)
    message = peer("send", "--as", "core", "librarian", "a secret").stdout.strip()
    peer.tick_all()
    assert (
        "peer reply"
        in peer(
            "knowledge", "dispute", "--as", "librarian", message, "--because", "x", code=2
        ).stderr
    )
    peer("knowledge", "endorse", "--as", "core", "zzzzzzzz", code=3)


@pytest.mark.parametrize(
    "words",
    [
        ("share", "x", "--topic", "two words"),
        ("share", "x", "--topic", "Metal"),
        ("share", "x", "--confidence", "1.5"),
        ("share", "x", "--confidence", "nan"),
        ("share", "x", *(f"--topic=t{n}" for n in range(17))),
        ("share",),
        ("ask", ""),
        ("alert", "x", "--severity", "terrible"),
        ("dispute", "abcd"),
        ("send", "librarian", "x", "--topic", "metal"),
        ("send", "librarian", "x", "--priority", "5"),
        ("send", "librarian", "x", "--kind", "poem"),
        ("send", "librarian", "x", "--wait", "processed", "--timeout", "nan"),
        ("send", "librarian", "x", "--wait", "processed", "--timeout", "-1"),
        ("feed", "--limit", "0"),
        ("feed", "UPPER"),
    ],
)
def test_what_cannot_be_meant_is_refused_before_anything_is_written(
    peer: PeerCli, words: tuple[str, ...]
) -> None:
    peer(*words, "--as", "core", code=2)
    assert peer("feed", "--as", "core", "--json").json == []
