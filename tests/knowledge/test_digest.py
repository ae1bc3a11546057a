"""Tests for the knowledge digest: its sections, its limits and its escaping."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.knowledge import digest as digest_module
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.digest import Contributor, Digest, DigestSection, TopicDigest, build_digest
from soma_protocol.messages import Answer, Body, Dispute, Endorsement, Insight, Question, Retraction
from tests.support.network import DAY_MS, Network, make_network
from tests.support.peer_cli import make_network as make_cli_network


@pytest.fixture
def network() -> Network:
    return make_network("core", "scout", "smith")


def send_item(network: Network, author: str, body: Body, to: str = "all", **options: Any) -> str:
    """Send an item and return its id."""
    return network.send(author, to, body, **options).ids[0]


def publish_insight(network: Network, text: str, author: str = "scout", **fields: Any) -> str:
    return send_item(network, author, Insight(text=text, topics=("metal",), **fields))


def get_digest(network: Network, *topics: str, days: int = 3, **options: Any) -> Digest:
    core = network.peers["core"]
    beliefs = Beliefs(core.home, core.address, network.clock.wall_ms())
    return build_digest(beliefs, topics, beliefs.day - days + 1, **options)


def get_metal_digest(network: Network, days: int = 3) -> TopicDigest:
    (topic_digest,) = get_digest(network, "metal", days=days).topics
    assert topic_digest == get_digest(network, days=days).topics[0], (
        "the most active topic is the default"
    )
    return topic_digest


def list_texts(section: DigestSection) -> list[str]:
    return [
        f"{entry.text}{f' ({entry.caveat})' if entry.caveat else ''}" for entry in section.entries
    ]


def test_digest_lists_new_insights_with_authors_best_supported_first(network: Network) -> None:
    publish_insight(network, "tin melts", confidence=300)
    best = publish_insight(network, "copper conducts", confidence=900)
    publish_insight(network, "iron rusts", "smith", confidence=900)
    network.run_rounds()
    send_item(network, "smith", Endorsement(), re=best, thread=best)
    network.run_rounds()
    topic_digest = get_metal_digest(network)
    assert list_texts(topic_digest.new) == ["copper conducts", "iron rusts", "tin melts"]
    assert [entry.sender for entry in topic_digest.new.entries] == ["scout", "smith", "scout"]
    certainties = [entry.certainty or 0 for entry in topic_digest.new.entries]
    assert certainties == sorted(certainties, reverse=True)
    assert topic_digest.contributors == (Contributor("scout", 2), Contributor("smith", 1))
    assert get_digest(network, "salt").topics == ()
    assert get_digest(network, "salt").as_text() == "Nothing learned in 3 days"


@pytest.mark.integration
def test_digest_lists_old_insights_that_were_recently_disputed_or_withdrawn(
    network: Network,
) -> None:
    """RESTART-4."""
    disputed = publish_insight(network, "tin melts at 100 °C")
    replaced = publish_insight(network, "iron melts")
    wrong = publish_insight(network, "salt is metal")
    publish_insight(network, "gold is heavy")
    network.run_rounds(2)
    network.run_rounds(40)
    assert get_digest(network).topics == ()
    send_item(network, "smith", Dispute(reason="at 232"), re=disputed, thread=disputed)
    publish_insight(network, "iron melts at 1538 °C", supersedes=(replaced,))
    send_item(network, "scout", Retraction(reason="no"), re=wrong, thread=wrong)
    network.run_rounds()
    topic_digest = get_metal_digest(network)
    assert list_texts(topic_digest.new) == ["iron melts at 1538 °C"]
    assert list_texts(topic_digest.contested) == ["tin melts at 100 °C (contested)"]
    assert list_texts(topic_digest.withdrawn) == [
        "iron melts (superseded)",
        "salt is metal (retracted)",
    ]
    assert topic_digest.contributors == (Contributor("scout", 1),)
    assert len(get_metal_digest(network, days=60).new.entries) == 3


@pytest.mark.integration
def test_digest_lists_only_insights_that_expired_within_its_period(network: Network) -> None:
    now_ms = network.clock.wall_ms()
    publish_insight(network, "the oven is hot", valid_until=now_ms + 12 * DAY_MS)
    publish_insight(network, "the oven is on", valid_until=now_ms + 2 * DAY_MS)
    network.run_rounds(4 * 13)
    assert list_texts(get_digest(network, "metal").topics[0].withdrawn) == [
        "the oven is hot (expired)"
    ]


def test_digest_moves_question_from_open_to_answered_when_answer_arrives(network: Network) -> None:
    question_id = send_item(network, "core", Question(text="who melts iron?", topics=("metal",)))
    send_item(network, "core", Question(text="and gold?", topics=("metal",)))
    network.run_rounds()
    topic_digest = get_metal_digest(network)
    assert sorted(list_texts(topic_digest.open)) == ["and gold?", "who melts iron?"]
    send_item(network, "smith", Answer(text="I do"), "core", re=question_id, thread=question_id)
    network.run_rounds()
    topic_digest = get_metal_digest(network)
    assert (list_texts(topic_digest.open), list_texts(topic_digest.answered)) == (
        ["and gold?"],
        ["who melts iron?"],
    )
    assert topic_digest.contributors == (Contributor("smith", 1),)


def test_knowledge_digest_lists_a_direct_question_for_the_peer_that_received_it(
    network: Network,
) -> None:
    send_item(network, "scout", Question(text="a secret?", topics=("metal",)), "core")
    publish_insight(network, "copper conducts")
    network.run_rounds()
    assert list_texts(get_digest(network).topics[0].open) == ["a secret?"]


def test_digest_truncates_long_lists_and_reports_omitted_counts(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(digest_module, "MAX_TOPICS", 2)
    for index in range(7):
        publish_insight(network, f"metal {index} " + "x" * 1000)
    for topic in ("a", "b", "c"):
        send_item(network, "scout", Insight(text=f"on {topic}", topics=(topic,)))
    send_item(network, "scout", Insight(text="on nothing\nat all \x1b[31m"))
    network.run_rounds()
    digest = get_digest(network)
    assert [topic_digest.topic for topic_digest in digest.topics] == ["metal", ""]
    assert digest.omitted_topics == 3
    new = digest.topics[0].new
    assert (len(new.entries), new.omitted) == (5, 2)
    assert len(new.entries[0].text) < 310
    assert digest.topics[1].new.entries[0].text == "on nothing at all ?[31m"
    text = digest.as_text()
    assert "and 2 more" in text
    assert "and 3 more topics" in text
    assert "(no topic)" in text
    monkeypatch.setattr(digest_module, "MAX_SCANNED_ITEMS", 3)
    assert get_digest(network).unscanned == 8, "only the newest items of each author are scanned"
    assert "8 more items are not shown" in get_digest(network).as_text()


@pytest.mark.integration
def test_digest_command_rounds_period_to_days_and_validates_options(tmp_path: Path) -> None:
    peer = make_cli_network(tmp_path)
    peer(
        "knowledge",
        "add",
        "--as",
        "librarian",
        "copper conducts",
        "--topic",
        "metal",
        "--confidence",
        "0.9",
    )
    peer.tick_all()
    output = peer("knowledge", "digest", "--as", "core").stdout
    assert output.startswith(
        "Knowledge gained in 7 days; each line quotes the named peer\n\nmetal\n"
    )
    assert "copper conducts (librarian, certainty 0." in output
    digest = peer(
        "knowledge", "digest", "--as", "core", "--topic", "metal", "--since", "90m", "--json"
    ).json
    assert digest["days"] == 1
    (topic,) = digest["topics"]
    assert topic["new"]["entries"][0]["text"] == "copper conducts"
    assert topic["contributors"] == [{"name": "librarian", "items": 1}]
    assert (
        "Nothing learned in one day"
        in peer("knowledge", "digest", "--as", "core", "--topic", "salt", "--since", "1d").stdout
    )
    peer("knowledge", "digest", "--as", "core", "--since", "soon", code=2)
    peer("knowledge", "digest", "--as", "core", "--topic", "No", code=2)
