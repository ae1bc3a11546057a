"""CLI tests for `peer knowledge search`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli("knowledge", "add", "--as", "librarian", "copper conducts heat", "--topic", "metal")
    cli("knowledge", "add", "--as", "scout", "a tin roof\x1b[2J conducts rain", "--topic", "roof")
    cli.tick_all(2)
    return cli


@pytest.mark.costly
def test_recall_hits_show_author_kind_and_trust_and_can_be_filtered(peer: PeerCli) -> None:
    """KNOW-7."""
    output = peer("knowledge", "search", "--as", "core", "conducting").stdout
    assert "librarian  insight" in output
    assert "score 0.5" in output
    assert "| copper conducts heat" in output
    assert "\x1b" not in output
    answer = peer("knowledge", "search", "--as", "core", "copper", "zeugma", "--json").json
    (row,) = answer["hits"]
    assert (row["from"], row["topics"], row["words"]) == (
        "librarian",
        ["metal"],
        ["copper"],
    )
    narrowed = peer(
        *(
            "knowledge",
            "search",
            "--as",
            "core",
            "conducts",
            "--json",
            "--from",
            "scout",
        ),
        *("--topic", "roof", "--kind", "insight", "--since", "7d"),
    )
    assert [hit["from"] for hit in narrowed.json["hits"]] in (["scout"], [])


@pytest.mark.costly
def test_recall_without_matches_reports_an_empty_result(peer: PeerCli) -> None:
    """RECALL-3."""
    assert "No matching knowledge" in peer("knowledge", "search", "--as", "core", "zeugma").stdout
    assert peer("knowledge", "search", "--as", "core", "NEAR( zeugma", "--json").json["hits"] == []


@pytest.mark.costly
@pytest.mark.parametrize(
    "args",
    [
        (b"knowledge", b"search", b"ab\xff"),
        (b"knowledge", b"search", b"--from", b"\xff"),
        (b"member", b"reputation", b"\xff"),
        (b"knowledge", b"add", b"t\xff"),
    ],
)
def test_arguments_that_are_not_utf8_are_rejected(peer: PeerCli, args: tuple[bytes, ...]) -> None:
    assert "UTF-8" in peer(*args, "--as", "core", code=2).stderr


@pytest.mark.integration
def test_invalid_recall_options_exit_with_usage_error(peer: PeerCli) -> None:
    for args in (
        ("--kind", "relay"),
        ("--since", "then"),
        ("--topic", "No Topic"),
    ):
        peer("knowledge", "search", "--as", "core", "copper", *args, code=2)
