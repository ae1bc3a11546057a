"""CLI tests for publishing insights, alerts and opinions."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.integration
def test_question_returns_a_shared_insight_as_a_match(peer: PeerCli) -> None:
    peer(
        *("knowledge", "add", "--as", "librarian", "copper conducts", "--topic", "metal"),
        *("--topic", "physics", "--confidence", "0.9"),
    )
    peer.tick_all()
    question = ("knowledge", "ask", "--as", "core", "does copper conduct?", "--topic", "metal")
    assert "Possibly related: copper conducts" in peer(*question).stderr
    [match] = peer(*question, "--json").json["matches"]
    assert "copper conducts" in peer("knowledge", "show", "--as", "core", match["id"]).stdout
    peer.tick_all(2)
    assert peer("inbox", "--as", "core", "--json").json == []


@pytest.mark.integration
def test_feed_lists_published_items_newest_first(peer: PeerCli) -> None:
    subject_id = peer(
        "knowledge", "add", "--as", "librarian", "copper conducts", "--topic", "metal"
    ).stdout.strip()
    with Peer.open(home=str(peer.home), name="librarian") as librarian:
        librarian.send("all", "I sort the alloys")
    peer("message", "alert", "--as", "librarian", "my disk is full", "--severity", "critical")
    peer.tick_all()
    peer("knowledge", "rate", "--as", "core", subject_id[:8], "helped")
    peer("knowledge", "rate", "--as", "scout", subject_id, "wrong", "--reason", "not this alloy")
    peer.tick_all()
    rows = peer("knowledge", "feed", "--as", "core", "--json").json
    kinds = [row["kind"] for row in rows]
    assert sorted(kinds) == ["alert", "dispute", "endorsement", "insight", "note"]
    assert kinds[-3:] == ["alert", "note", "insight"]
    insight = rows[-1]
    assert (insight["topics"], insight["confidence"], insight["trust"]) == (
        ["metal"],
        0.5,
        "admitted",
    )
    assert rows[-3]["severity"] == "critical"
    assert {row["re"] for row in rows[:2]} == {subject_id}
    assert "not this alloy" in [row["text"] for row in rows]
    by_author = peer(
        "knowledge", "feed", "librarian", "--as", "core", "--json", "--limit", "2"
    ).json
    assert [row["kind"] for row in by_author] == ["alert", "note"]
    output = peer("knowledge", "feed", "--as", "core").stdout
    assert "confidence 0.5" in output
    assert peer("knowledge", "feed", "stranger", "--as", "core", "--json").json == []


@pytest.mark.integration
def test_critical_alert_appears_in_attention_and_status(peer: PeerCli) -> None:
    peer("message", "alert", "--as", "librarian", "my disk is full", "--severity", "critical")
    peer.tick_all()
    (row,) = peer("status", "attention", "--as", "core", "--json").json
    assert row["severity"] == "critical"
    assert "my disk is full" in row["text"]
    assert row["remedy"]
    for command in ("status attention", "status"):
        assert "my disk is full" in peer(*command.split(), "--as", "core").stdout


@pytest.mark.costly
def test_endorse_and_dispute_reject_own_private_or_unknown_items(peer: PeerCli) -> None:
    own_id = peer(
        "knowledge", "add", "--as", "core", "iron rusts", "--topic", "metal"
    ).stdout.strip()
    peer("knowledge", "rate", "--as", "core", own_id, "helped", code=2)
    message = peer("send", "--as", "core", "librarian", "a secret").stdout.strip()
    peer.tick_all()
    assert (
        "peer message reply"
        in peer(
            "knowledge", "rate", "--as", "librarian", message, "wrong", "--reason", "x", code=2
        ).stderr
    )
    peer("knowledge", "rate", "--as", "core", "zzzzzzzz", "helped", code=3)


@pytest.mark.parametrize(
    "args",
    [
        ("knowledge", "add", "x", "--topic", "two words"),
        ("knowledge", "add", "x", "--topic", "Metal"),
        ("knowledge", "add", "x", "--confidence", "1.5"),
        ("knowledge", "add", "x", "--confidence", "nan"),
        ("knowledge", "add", "x", *(f"--topic=t{n}" for n in range(17))),
        (
            "knowledge",
            "add",
        ),
        ("knowledge", "ask", ""),
        ("message", "alert", "x", "--severity", "terrible"),
        ("dispute", "abcd"),
        ("send", "librarian", "x", "--topic", "metal"),
        ("send", "librarian", "x", "--priority", "5"),
        ("send", "librarian", "x", "--kind", "poem"),
        ("send", "librarian", "x", "--wait", "processed", "--timeout", "nan"),
        ("send", "librarian", "x", "--wait", "processed", "--timeout", "-1"),
        ("knowledge", "feed", "--limit", "0"),
        ("knowledge", "feed", "UPPER"),
    ],
)
def test_invalid_arguments_exit_with_usage_error_and_publish_nothing(
    peer: PeerCli, args: tuple[str, ...]
) -> None:
    peer(*args, "--as", "core", code=2)
    assert peer("knowledge", "feed", "--as", "core", "--json").json == []
