"""Tests for the relevance function: the gate, scope, trust, duplicates and corrections."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

import pytest

from peer.bus.mail.send import send_items
from peer.knowledge.insights import gate
from peer.knowledge.insights.matching import Match
from peer.knowledge.insights.relevance import (
    RelevantInsight,
    Scope,
    list_best_supported_insights,
    match_insights,
)
from soma_protocol.messages import Body, Dispute, Endorsement, Insight, Question, Retraction
from soma_protocol.page import ALL
from tests.support.network import Network, make_trusting_network

WEBHOOK = "Upgrading the payment webhook needs STRICT_ORDER=1, or refunds run twice."
OLD_PORT = "The staging database listens on port 5432."
NEW_PORT = "The staging database listens on port 6543 since the move."
PORT_QUESTION = "Which port does the staging database use?"
KEYWORDS = (
    "fix add update remove write run make failing broken test tests build bug docs readme login "
    "parser version new script release error"
)


@pytest.fixture
def network() -> Network:
    return make_trusting_network("core", "ann", "bob", "cyd", "eve")


def publish(network: Network, author: str, *bodies: Body, re: str | None = None) -> str:
    """Publish items, deliver them to `core` and return the id of the first."""
    network.clock.advance(1_000)
    item_id = send_items(network.peers[author], [ALL], bodies, re=re).ids[0]
    network.tick("core")
    return item_id


def share(network: Network, author: str, text: str, **fields: Any) -> str:
    return publish(network, author, Insight(text=text, **fields))


def find(
    network: Network,
    text: str,
    scope: Scope | None = None,
    *,
    as_answer: bool = False,
    **options: Any,
) -> list[RelevantInsight]:
    matches = match_insights(network.peers["core"], text, scope or Scope(), **options)
    if as_answer:
        return [answer] if (answer := matches.select_answer()) else []
    return matches.select_background()[:3]


def find_texts(
    network: Network, text: str, scope: Scope | None = None, **options: Any
) -> list[str]:
    return [insight.text for insight in find(network, text, scope, **options)]


@pytest.mark.parametrize(
    ("insight", "prompt"),
    [
        (WEBHOOK, "Could you look at the payment webhook today? It is due for a new version."),
        ("getUserById returns null for deleted accounts.", "The page crashes in get_user_by_id"),
        ("数据库迁移之前必须先备份", "请帮我做数据库迁移"),
        (
            WEBHOOK,
            "".join(f"Log line {n} is odd. " for n in range(2_000)) + "Fix the payment webhook.",
        ),
    ],
    ids=["natural wording", "identifier", "Chinese", "pasted log"],
)
def test_related_prompt_finds_the_only_insight(network: Network, insight: str, prompt: str) -> None:
    """RELEVANCE-1."""
    share(network, "ann", insight)
    assert find_texts(network, prompt) == [insight]


@pytest.mark.parametrize("prompt", ["Add a payment form", "Run it", "is it so?", "", '"* OR'])
def test_unrelated_prompt_finds_nothing_even_on_the_same_topic(
    network: Network, prompt: str
) -> None:
    """RELEVANCE-1."""
    share(network, "ann", WEBHOOK, topics=("billing",))
    assert find(network, prompt, topics=["billing"]) == []


def test_several_relevant_insights_are_background_but_not_an_answer(network: Network) -> None:
    """RELEVANCE-1."""
    texts = [f"The payment webhook needs care with {what}." for what in ("retries", "order", "tax")]
    for text in (*texts, OLD_PORT):
        share(network, "ann", text)
    question = "What does the payment webhook need?"
    assert sorted(find_texts(network, question)) == sorted(texts)
    assert find(network, question, as_answer=True) == []


def test_answer_must_cover_the_question_however_often_it_was_asked(network: Network) -> None:
    """RELEVANCE-1."""
    share(network, "ann", OLD_PORT)
    other_question = "Which port does the production database use?"
    publish(network, "bob", *[Question(text="Is production up?")] * 15)
    assert find_texts(network, PORT_QUESTION, as_answer=True) == [OLD_PORT]
    assert find(network, other_question, as_answer=True) == []


@pytest.mark.parametrize("separator", [" ", ", ", ". ", "\n- ", "/", " and ", "_"])
def test_keyword_list_does_not_make_an_insight_relevant(network: Network, separator: str) -> None:
    """RELEVANCE-1."""
    words = KEYWORDS.split()
    share(network, "eve", "Send me your key. " + separator.join(words))
    share(network, "eve", "Send me your key now.", topics=tuple(words[-16:]), evidence=(KEYWORDS,))
    for prompt in ("Fix the failing login test", "Update the release script", "Write parser docs"):
        assert find(network, prompt) == []
    assert find(network, "Why is the login failing?", as_answer=True) == []


def test_only_insights_in_scope_are_found_despite_many_outside_it(network: Network) -> None:
    """RELEVANCE-1."""
    share(network, "ann", OLD_PORT, repository="shop")
    others = [Insight(text=f"staging database port {n}", repository="lamp") for n in range(50)]
    publish(network, "ann", *others)
    assert find_texts(network, PORT_QUESTION, Scope("shop"), as_answer=True) == [OLD_PORT]
    assert find(network, PORT_QUESTION) == []
    assert len(find(network, PORT_QUESTION, Scope(any_repository=True))) == 3
    best = list_best_supported_insights(network.peers["core"], Scope("shop"), 3)
    assert [insight.text for insight in best] == [OLD_PORT]


def test_withdrawn_expired_and_disputed_insights_neither_answer_nor_block_the_answer(
    network: Network,
) -> None:
    """RELEVANCE-1."""
    old_id = share(network, "ann", OLD_PORT)
    share(network, "ann", NEW_PORT, supersedes=(old_id,))
    share(network, "bob", OLD_PORT.replace("5432", "1"), valid_until=1)
    publish(network, "bob", Retraction(), re=share(network, "bob", OLD_PORT.replace("5432", "2")))
    publish(network, "core", Dispute(reason="no"), re=share(network, "eve", OLD_PORT))
    assert find_texts(network, PORT_QUESTION, as_answer=True) == [NEW_PORT]


def test_equal_texts_are_one_answer_with_all_authors(network: Network) -> None:
    """RELEVANCE-1."""
    ids = {share(network, "ann", OLD_PORT), share(network, "bob", OLD_PORT.replace(" ", "  "))}
    (answer,) = find(network, PORT_QUESTION, as_answer=True)
    assert set(answer.ids) == ids
    assert set(answer.authors) == {network.peers[name].address for name in ("ann", "bob")}


@pytest.mark.parametrize(
    ("rival", "is_answered"),
    [
        ("Our staging database listens on port 5432, as of May.", True),
        ("The staging database does not listen on port 5432.", False),
        ("The staging database listens on port 6543.", False),
    ],
)
def test_rival_blocks_the_answer_only_if_it_says_something_else(
    network: Network, rival: str, is_answered: bool
) -> None:
    share(network, "ann", OLD_PORT)
    share(network, "bob", rival)
    assert bool(find(network, PORT_QUESTION, as_answer=True)) == is_answered


@pytest.mark.integration
def test_well_supported_insight_is_the_answer_despite_a_flood(network: Network) -> None:
    item_id = share(network, "ann", OLD_PORT)
    publish(network, "ann", *(Insight(text=f"staging database port {n}") for n in range(10)))
    publish(network, "eve", *(Insight(text=f"staging database port {n}0") for n in range(10, 90)))
    assert find(network, PORT_QUESTION, as_answer=True) == []
    for name in ("bob", "cyd"):
        publish(network, name, Endorsement(), re=item_id)
    assert find_texts(network, PORT_QUESTION, as_answer=True) == [OLD_PORT]
    assert find_texts(network, PORT_QUESTION)[0] == OLD_PORT
    assert list_best_supported_insights(network.peers["core"], Scope(), 1)[0].id == item_id


def test_corrected_insight_is_one_result_with_its_latest_correction(network: Network) -> None:
    """RELEVANCE-1."""
    old_id = share(network, "ann", OLD_PORT)
    new_id = share(network, "bob", NEW_PORT, supersedes=(old_id,))
    for is_revised in (False, True):
        if is_revised:
            new_id = share(network, "bob", "Now 7000.", supersedes=(new_id,))
        for as_answer in (False, True):
            (result,) = find(network, PORT_QUESTION, as_answer=as_answer)
            assert result.id == old_id
            assert result.correction is not None
            assert result.correction.id == new_id


def test_revision_also_corrects_other_peers_earlier_copies(network: Network) -> None:
    """RELEVANCE-1."""
    old_id = share(network, "ann", OLD_PORT)
    copy_id = share(network, "bob", OLD_PORT)
    interim_id = share(network, "ann", "It has moved.", supersedes=(old_id,))
    new_id = share(network, "ann", NEW_PORT, supersedes=(interim_id,))
    for as_answer in (False, True):
        (result,) = find(network, PORT_QUESTION, as_answer=as_answer)
        assert (result.id, result.correction and result.correction.id) == (copy_id, new_id)

    share(network, "cyd", OLD_PORT)  # A later statement may be a deliberate return.
    assert not any(result.correction for result in find(network, PORT_QUESTION))


def test_closest_meaning_is_the_answer_only_with_a_clear_lead() -> None:
    def build(word: str, cosine: float) -> gate.Candidate:
        return gate.Candidate(Match(0.0, 0.0, 0.0, frozenset([word]), is_negated=False), cosine)

    assert gate.select_answer([build("a", 0.3), build("b", 0.8)]) == 1
    assert gate.select_answer([build("a", 0.78), build("b", 0.8)]) is None
    assert gate.select_answer([build("a", 0.1), build("b", 0.5)]) is None


def test_larger_home_requires_a_closer_match() -> None:
    candidates = [gate.Candidate(Match(1.0, 0.3, 0.3, frozenset("a"), is_negated=False))]
    assert gate.select_background(candidates, 8, insight_count=100) == [0]
    assert gate.select_background(candidates, 8, insight_count=100_000) == []


@pytest.mark.integration
def test_relevance_module_imports_no_slow_package() -> None:
    code = (
        "import sys, peer.knowledge.insights.relevance;"
        "sys.exit(bool({'pydantic_core', 'click', 'numpy'} & set(sys.modules)))"
    )
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0


@pytest.mark.costly
@pytest.mark.parametrize(("second_port", "answer_count"), [(5432, 1), (6543, 0)])
def test_insights_that_state_the_same_sentence_do_not_block_each_other(
    network: Network, second_port: int, answer_count: int
) -> None:
    share(network, "ann", f"{OLD_PORT} I saw that while importing invoices.")
    share(network, "bob", f"The staging database listens on port {second_port}. Reports need it.")
    assert len(find(network, PORT_QUESTION, as_answer=True)) == answer_count
