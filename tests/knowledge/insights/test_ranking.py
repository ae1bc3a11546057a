"""Tests for the order of search results, tokenising, duplicates and corrections."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.send import send_items
from peer.interfaces.formatting.messages import format_search_hit
from peer.knowledge.insights.ranking import compute_relevance
from peer.knowledge.insights.recall import KnowledgeSearch, Query, RecallHit, ignore_progress
from peer.trust.governance.muting import set_muted
from soma_protocol.messages import Endorsement, Insight
from soma_protocol.page import ALL
from tests.support.network import Network, make_trusting_network

OLD_PORT = "The staging database listens on port 5432."


@pytest.fixture
def network() -> Network:
    return make_trusting_network("core", "ann", "bob", "cyd", "eve")


def share(network: Network, author: str, text: str, **fields: Any) -> str:
    network.clock.advance(1_000)
    return network.send(author, [ALL], Insight(text=text, **fields)).ids[0]


def recall(network: Network, text: str, **options: Any) -> tuple[RecallHit, ...]:
    network.tick("core")
    peer = network.peers["core"]
    search = KnowledgeSearch(
        peer.home,
        peer.address,
        peer.clock.wall_ms(),
    )
    query = Query(text=text, **options)
    return search.run(query, ignore_progress).hits


@pytest.mark.integration
def test_identifiers_and_cjk_words_are_found_in_any_spelling(network: Network) -> None:
    """RECALL-3."""
    queries_by_text = {
        "getUserById returns null": ["get_user_by_id", "GetUserByID", "getuserbyid", "user id"],
        "max_retry_count is 3": ["maxRetryCount", "MAX_RETRY_COUNT", "max-retry-count"],
        "HTTPServerError is raised on 502": ["server error", "http"],
        "데이터베이스를 먼저 백업해야 합니다": ["데이터베이스", "백업은"],
        "数据库迁移之前必须先备份Redis": ["数据库", "怎么备份", "redis"],
        "データベースを移行する": ["データベースの移行", "ﾃﾞｰﾀ"],
        "库存数量根据订单更新": ["库存", "订"],
        "To be or not to be": ["not to be"],
    }
    for text in queries_by_text:
        share(network, "ann", text)
    for text, queries in queries_by_text.items():
        for query in queries:
            assert recall(network, query)[0].text == text, query


@pytest.mark.costly
def test_weak_match_does_not_take_a_place_from_real_matches(network: Network) -> None:
    """RECALL-6."""
    for number in range(6):
        share(network, "ann", f"The payment webhook signature needs care in case {number}.")
    share(network, "bob", "Lunch is in the canteen. How does that work?")
    share(network, "cyd", "The canteen takes payment by card.")
    hits = recall(network, "how does the payment webhook signature work")
    assert [hit.sender for hit in hits] == [*["ann"] * 6, "cyd"]


@pytest.mark.integration
def test_every_fifth_place_goes_to_another_author_despite_a_flood(network: Network) -> None:
    """RECALL-6."""
    for name in ("ann", "bob"):
        share(network, name, f"As {name} found after long weeks on the old bench, copper conducts.")
    flood = [Insight(text=f"copper conducts heat {number}") for number in range(90)]
    send_items(network.peers["eve"], [ALL], flood)
    senders = [hit.sender for hit in recall(network, "copper conducts heat")]
    assert {senders[4], senders[9]} == {"ann", "bob"}


def test_newer_version_of_a_long_fact_comes_first_although_it_is_longer(network: Network) -> None:
    """RECALL-101."""
    details = " ".join(f"host{number}" for number in range(30))
    old_id = share(network, "ann", f"Staging uses port 5432 on {details}.")
    new_id = share(network, "ann", f"Since Monday, staging uses port 6543 on {details}.")
    assert [hit.id for hit in recall(network, "staging port")] == [new_id, old_id]


def test_hybrid_score_lets_words_decide_only_between_similar_meanings() -> None:
    words = {1: ["a"], 2: ["a"], 3: []}
    scores = compute_relevance({1: 9.0, 2: 1.0}, words, {1: 0.1, 2: 0.7, 3: 0.75}, ["a"])
    assert sorted(scores, key=scores.__getitem__, reverse=True) == [2, 3, 1]


@pytest.mark.parametrize(("query", "best"), [("port", 1), ("which port suits small ferries", 2)])
def test_shared_word_outranks_a_closer_meaning_only_if_it_is_most_of_the_query(
    query: str, best: int
) -> None:
    scores = compute_relevance({1: 3.0}, {1: ["port"], 2: []}, {1: 0.2, 2: 0.5}, query.split())
    assert max(scores, key=scores.__getitem__) == best


def test_equal_texts_are_one_hit_unless_their_scopes_differ(network: Network) -> None:
    """RECALL-7."""
    for name in ("ann", "ann", "bob"):
        share(network, name, OLD_PORT)
    share(network, "cyd", OLD_PORT, repository="example.org/shop")
    hits = {hit.repository: hit for hit in recall(network, "staging")}
    assert sorted(hits[None].authors) == ["ann", "bob"]
    assert hits["example.org/shop"].authors == ("cyd",)
    assert "example.org/shop" in "".join(format_search_hit(hits["example.org/shop"]))
    assert len(recall(network, "staging")) == 2


def test_superseded_insight_names_its_latest_successor(network: Network) -> None:
    """KNOW-7."""
    old_id = share(network, "ann", OLD_PORT)
    second_id = share(network, "ann", "It moved.", supersedes=(old_id,))
    third_id = share(network, "ann", "It moved again.", supersedes=(second_id,))
    (hit,) = recall(network, "staging")
    assert [row["id"] for row in hit.replaced_by] == [third_id]
    assert third_id[:8] in "".join(format_search_hit(hit))


def test_correction_is_shown_with_its_original(network: Network) -> None:
    """KNOW-7."""
    old_id = share(network, "ann", OLD_PORT)
    network.send("core", [ALL], Endorsement(), re=old_id)
    new_id = share(network, "bob", "It is 6543 since the move.", supersedes=(old_id,))
    (original,) = recall(network, "staging database port")
    assert [row["id"] for row in original.replaced_by] == [new_id]
    assert "6543" in "".join(format_search_hit(original))


def test_muted_peers_correction_is_not_shown(network: Network) -> None:
    share(network, "eve", "It is 1.", supersedes=(share(network, "ann", OLD_PORT),))
    set_muted(network.peers["core"].home, network.peers["eve"].address)
    (hit,) = recall(network, "staging")
    assert hit.replaced_by == ()
