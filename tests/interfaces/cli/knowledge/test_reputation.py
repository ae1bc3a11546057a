"""Tests for the reputation and expert commands, through the CLI and the Python API."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Create a network in which core has endorsed an insight by librarian."""
    cli = make_network(tmp_path)
    insight = cli(
        "knowledge", "add", "--as", "librarian", "copper conducts", "--topic", "metal"
    ).stdout.strip()
    cli.tick_all()
    cli("knowledge", "rate", "--as", "core", insight, "helped")
    cli.tick_all()
    return cli


@pytest.mark.integration
def test_reputation_command_shows_scores_and_the_evidence_behind_them(peer: PeerCli) -> None:
    """REP-1."""
    rows = peer("member", "reputation", "--as", "core", "--json").json
    assert [(row["name"], row["reputation"], row["member"]) for row in rows] == [
        ("librarian", 0.667, True),
        ("scout", 0.5, True),
    ]
    assert rows[0].keys() == {
        "name",
        "member",
        "reputation",
        "lower_bound",
        "good",
        "bad",
        "third_party_opinions",
        "discredited",
        "forwards_from",
        "evidence",
    }
    peer("member", "reputation", "core", "--as", "core", code=2)
    output = peer("member", "reputation", "--as", "core").stdout
    assert "REPUTATION" in output
    assert "0.67" in output
    details = peer("member", "reputation", "librarian", "--as", "core", "--json").json
    (evidence,) = details["evidence"]
    assert evidence["counts"]
    assert (evidence["kind"], evidence["witness"], evidence["weight"]) == (
        "endorsement",
        "core",
        1.0,
    )
    scout_output = peer("member", "reputation", "librarian", "--as", "scout").stdout
    assert "+1.00" in scout_output
    assert "0.67" in scout_output
    assert peer("member", "reputation", "core", "--as", "scout", "--json").json["evidence"] == []
    peer("member", "reputation", "nobody", "--as", "core", code=3)
    (row, *_) = peer("member", "list", "--as", "core", "--json").json
    assert (row["name"], row["reputation"]) == ("librarian", 0.667)
    assert "0.67" in peer("member", "list", "--as", "core").stdout


@pytest.mark.integration
def test_endorsing_a_direct_answer_notifies_only_its_author_and_counts_as_accepting_it(
    peer: PeerCli,
) -> None:
    """ASKED-5."""
    asked = peer("knowledge", "ask", "why?", "--as", "scout").stdout.strip()
    peer.tick_all()
    result = peer("message", "reply", asked, "because", "--as", "core")
    assert "scout" in result.stderr, "the output names the recipient"
    peer.tick_all()
    (answer,) = peer("inbox", "--as", "scout", "--json").json
    done = peer("knowledge", "rate", answer["id"], "helped", "--as", "scout", "--json").json
    assert done["to"] == ["core"]
    (row,) = peer("member", "reputation", "core", "--as", "scout", "--json").json["evidence"]
    assert row["kind"] == "acceptance"
    assert (
        "--reason"
        in peer("knowledge", "rate", answer["id"], "wrong", "--as", "scout", code=2).stderr
    )
