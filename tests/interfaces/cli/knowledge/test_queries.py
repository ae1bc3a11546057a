"""CLI tests for `peer knowledge show`, `rate` and `retract`, and for the graph of insights."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.interfaces.web.knowledge.selection import list_insights
from peer.interfaces.web.models import PageRequest
from peer.knowledge.insights.models import KnowledgeItem
from soma_protocol.messages import Insight
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def list_drawn(cli: PeerCli) -> list[KnowledgeItem]:
    with Peer.open(home=str(cli.home), name="core") as core:
        return list(list_insights(core.local, PageRequest({"topic": "metal"}, {}), 200).items)


def list_metal(cli: PeerCli) -> list[dict[str, Any]]:
    options = ("--topic", "metal", "--kind", "insight", "--as", "core", "--json")
    hits: list[dict[str, Any]] = cli("knowledge", "search", *options).json["hits"]
    return hits


@pytest.fixture
def insight(peer: PeerCli) -> str:
    """Publish an insight by librarian that core endorses and scout disputes."""
    insight_id = peer(
        *("knowledge", "add", "--as", "librarian", "copper conducts", "--topic", "metal"),
        *("--confidence", "0.9"),
    ).stdout.strip()
    peer.tick_all()
    peer("knowledge", "rate", "--as", "core", insight_id, "helped")
    peer("knowledge", "rate", "--as", "scout", insight_id, "wrong", "--reason", "not this alloy")
    peer.tick_all(2)
    return insight_id


@pytest.mark.integration
def list_disputes(row: dict[str, Any]) -> list[dict[str, Any]]:
    return [opinion for opinion in row["opinions"] if opinion["link"] == "refutes"]


@pytest.mark.costly
def test_insight_is_shown_with_certainty_endorsements_and_disputes(
    peer: PeerCli, insight: str
) -> None:
    """KNOW-7."""
    row = peer("knowledge", "show", insight, "--as", "core", "--json").json
    assert (row["id"], row["from"], row["support"]) == (insight, "librarian", 1)
    assert [(dispute["from"], dispute["text"]) for dispute in list_disputes(row)] == [
        ("scout", "not this alloy")
    ]
    assert (row["contested"], row["state"], row["private"]) == (True, "current", False)
    assert row["confidence"] == 0.9
    assert row["belief"] + row["disbelief"] + row["uncertainty"] == pytest.approx(1, abs=0.002)
    output = peer("knowledge", "show", insight, "--as", "core").stdout
    assert "scout disputes it: not this alloy" in output
    assert "core endorses it" in output
    assert f"{row['certainty']:.2f}" in output
    assert [hit["id"] for hit in list_metal(peer)] == [insight]


@pytest.mark.integration
def test_why_command_lists_opinions_whose_weights_add_up_to_an_insights_certainty(
    peer: PeerCli, insight: str
) -> None:
    """KNOW-3."""
    row = peer("knowledge", "show", insight[:8], "--as", "core", "--json").json
    support = sum(opinion["support"] for opinion in row["opinions"])
    dispute = sum(opinion["dispute"] for opinion in row["opinions"])
    assert row["certainty"] == pytest.approx((support + 1) / (support + dispute + 2), abs=0.002)
    assert {(opinion["from"], opinion["link"]) for opinion in row["opinions"]} == {
        ("librarian", "asserts"),
        ("core", "supports"),
        ("scout", "refutes"),
    }
    assert next(opinion for opinion in row["opinions"] if opinion["from"] == "core")["trust"] == 1.0
    output = peer("knowledge", "show", insight, "--as", "core").stdout
    assert "not this alloy" in output
    peer("knowledge", "show", "zzzzzzzz", "--as", "core", code=3)
    peer("knowledge", "show", "z", "--as", "core", code=2)


@pytest.mark.integration
def test_why_command_shows_an_insights_sources_replacements_and_derived_insights(
    peer: PeerCli, insight: str
) -> None:
    with Peer.open(home=str(peer.home), name="librarian") as librarian:
        [derived_id] = librarian.send(
            "all", Insight(text="so do wires", derived_from=(insight,))
        ).ids
    replacement_id = peer(
        *("knowledge", "add", "--as", "librarian", "pure copper conducts", "--topic", "metal"),
        *("--supersedes", insight),
    ).stdout.strip()
    peer.tick_all(2)
    row = peer("knowledge", "show", derived_id, "--as", "core", "--json").json
    assert [(entry["link"], entry["id"]) for entry in row["sources"]] == [("derived-from", insight)]
    first, second = list_metal(peer)
    assert first["id"] == replacement_id
    assert (second["id"], second["state"]) == (insight, "superseded")
    row = peer("knowledge", "show", insight, "--as", "core", "--json").json
    assert [entry["id"] for entry in row["replaced_by"]] == [replacement_id]
    assert [entry["id"] for entry in row["derived"]] == [derived_id]
    assert replacement_id[:8] in peer("knowledge", "show", insight, "--as", "core").stdout
    opinion = next(
        entry["id"]
        for entry in peer("knowledge", "feed", "--as", "core", "--json").json
        if entry["kind"] == "dispute"
    )
    peer("knowledge", "show", opinion, "--as", "core", code=2)


@pytest.mark.integration
def test_insight_retracted_by_its_author_is_listed_as_retracted(
    peer: PeerCli, insight: str
) -> None:
    """KNOW-6, KNOW-7."""
    peer("knowledge", "retract", "--as", "core", insight, code=2)
    peer("knowledge", "retract", "--as", "librarian", insight[:8], "--reason", "I measured wrongly")
    peer.tick_all(2)
    row = peer("knowledge", "show", insight, "--as", "core", "--json").json
    assert row["state"] == "retracted"
    assert "retracted" in peer("knowledge", "show", insight, "--as", "core").stdout
    message = peer("send", "--as", "core", "scout", "hello").stdout.strip()
    assert "kind note" in peer("knowledge", "retract", "--as", "core", message, code=2).stderr


@pytest.mark.integration
def test_erased_insight_disappears_from_the_knowledge_list_and_why_commands(
    peer: PeerCli, insight: str
) -> None:
    """KNOW-13."""
    peer("message", "erase", "--as", "librarian", insight)
    peer.tick_all(2)
    assert list_metal(peer) == []
    peer("knowledge", "show", insight, "--as", "core", code=3)


@pytest.mark.integration
def test_erased_dispute_still_counts_against_an_insight_but_its_text_is_never_shown(
    peer: PeerCli, insight: str
) -> None:
    """KNOW-13."""
    row = peer("knowledge", "show", insight, "--as", "core", "--json").json
    peer("message", "erase", "--as", "scout", list_disputes(row)[0]["id"])
    opinions = peer("knowledge", "show", insight, "--as", "librarian", "--json").json["opinions"]
    peer(
        "message",
        "erase",
        "--as",
        "core",
        next(opinion["id"] for opinion in opinions if opinion["link"] == "supports"),
    )
    peer.tick_all(2)
    row = peer("knowledge", "show", insight, "--as", "librarian", "--json").json
    assert [(opinion["from"], opinion["text"]) for opinion in list_disputes(row)] == [("scout", "")]
    assert "scout disputes it" in peer("knowledge", "show", insight, "--as", "librarian").stdout
    assert "not this alloy" not in peer("knowledge", "search", "copper", "--as", "librarian").stdout


@pytest.mark.integration
def test_knowledge_graph_links_an_insight_to_its_author_topics_and_opinions(
    peer: PeerCli, insight: str
) -> None:
    (drawn,) = list_drawn(peer)
    assert (drawn.id, drawn.sender, drawn.topics) == (insight, "librarian", ("metal",))
    assert (drawn.support, drawn.disputes) == (1, 1)


@pytest.mark.parametrize(
    "args",
    [
        ("knowledge", "search", "--topic", "Two Words"),
        (
            "knowledge",
            "show",
        ),
        ("knowledge", "show", "abc"),
        ("knowledge", "retract"),
    ],
)
def test_invalid_knowledge_arguments_exit_with_usage_error(
    peer: PeerCli, args: tuple[str, ...]
) -> None:
    peer(*args, "--as", "core", code=2)
    assert peer("knowledge", "feed", "--as", "core", "--json").json == []


def test_share_citing_unknown_insight_fails_and_publishes_nothing(peer: PeerCli) -> None:
    peer("knowledge", "add", "--as", "core", "x", "--supersedes", "zzzzzzzz", code=3)
    assert peer("knowledge", "feed", "--as", "core", "--json").json == []


def test_empty_home_reports_no_knowledge_and_an_empty_graph(peer: PeerCli) -> None:
    assert peer("knowledge", "--as", "core", "--json").json["hits"] == []
    assert list_drawn(peer) == []
