"""Tests for knowledge search: visibility, ranking, token budgets, cursors and embeddings."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.cancel import cancel_message
from peer.bus.mail.erase import erase_item
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.recall import KnowledgeSearch, Query, ignore_progress
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import (
    Answer,
    Dispute,
    Endorsement,
    Insight,
    Question,
    Retraction,
)
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import Network, make_insight, make_network
from tests.support.search import LOCAL_ADDRESS, add_item, make_home, search_home

SECRET = "the vault is behind the mirror"
UNAVAILABLE = Fault(name="unavailable", times=-1)


def recall_texts(peer: LocalPeer, text: str, **options: Any) -> list[str]:
    """Return the texts of the hits for a peer's query."""
    search = KnowledgeSearch(peer.home, peer.address, peer.clock.wall_ms())
    result = search.run(Query(text=text, **options), ignore_progress)
    return [hit.text for hit in result.hits]


class TestSearchableItems:
    def test_recall_finds_insights_questions_and_answers(self) -> None:
        network = make_network("core", "scout")
        network.send("scout", "all", make_insight("copper conducts heat", "metal"))
        question_id = network.send("core", "all", Question(text="who has copper wire?")).ids[0]
        network.run_rounds(2)
        network.send("scout", "core", Answer(text="I have copper wire"))
        network.run_rounds(2)
        core = network.peers["core"]
        texts = set(recall_texts(core, "copper"))
        assert {"copper conducts heat", "I have copper wire"} <= texts
        assert recall_texts(core, "copper", kinds=("question",)) == ["who has copper wire?"]
        assert homes.get_node(core, question_id) is not None

    def test_erased_insight_is_not_searchable(self) -> None:
        """RECALL-1."""
        network = make_network("core", "scout")
        item_id = network.send("core", "all", make_insight(SECRET)).ids[0]
        network.run_rounds(2)
        scout = network.peers["scout"]
        assert recall_texts(scout, "vault") == [SECRET]
        erase_item(network.peers["core"], item_id)
        network.run_rounds(2)
        assert recall_texts(scout, "vault") == recall_texts(network.peers["core"], "vault") == []

    def test_insight_awaiting_approval_is_not_searchable(self) -> None:
        """RECALL-1."""
        network = _make_network_with_rules(
            Rule(effect="publish", kind="insight", verdict="approve")
        )
        network.send("core", "all", make_insight(SECRET))
        assert recall_texts(network.peers["core"], "vault") == []

    @pytest.mark.parametrize(("verdict", "state"), [("approve", "held"), ("forbidden", "dropped")])
    def test_queued_insight_blocked_by_new_charter_stops_being_searchable(
        self, verdict: Any, state: str
    ) -> None:
        """RECALL-1."""
        network = _make_network_with_rules(
            Rule(effect="publish", kind="insight", verdict="allowed")
        )
        item_id = network.send("core", "all", make_insight(SECRET), UNAVAILABLE).ids[0]
        core = network.peers["core"]
        assert recall_texts(core, "vault") == [SECRET]
        network.sign_charter(Rule(effect="publish", kind="insight", verdict=verdict))
        network.run_rounds(2)
        assert homes.get_message(core, item_id).state == state
        assert recall_texts(core, "vault") == []

    def test_cancelled_question_is_not_searchable(self) -> None:
        """RECALL-1."""
        network = make_network("core", "scout")
        core = network.peers["core"]
        item_id = network.send("core", "scout", Question(text=SECRET), UNAVAILABLE).ids[0]
        assert recall_texts(core, "vault") == [SECRET]
        cancel_message(core.home, item_id, network.clock.wall_ms())
        assert recall_texts(core, "vault") == []


def _make_network_with_rules(*rules: Rule) -> Network:
    network = make_network()
    network.add_mailboxes("kay")
    network.sign_charter(*rules)
    network.run_rounds(2)
    return network


class TestHits:
    def test_search_hit_includes_author_opinions_and_certainty(self) -> None:
        """KNOW-7."""
        home = make_home()
        item_id = add_item(
            home, 1, Insight(text="copper conducts", topics=("metal",), confidence=800)
        )
        add_item(home, 2, Endorsement(), "smith@lab.eu", item_id)
        add_item(home, 3, Dispute(reason="no"), "warden@lab.us", item_id)
        (row,) = search_home(home, "copper")["hits"]
        assert row["id"] == item_id
        assert (row["from"], row["kind"], row["topics"]) == ("scout", "insight", ["metal"])
        assert (row["support"], row["disputes"], row["contested"]) == (1, 1, True)
        assert (row["state"], row["trust"], row["confidence"]) == ("current", 0.5, 0.8)
        assert 0 < row["certainty"] < 1
        assert row["at"] == "1970-01-01T00:00:00Z"
        assert (row["words"], row["similarity"]) == (["copper"], None)
        assert not row["private"]

    def test_expired_superseded_and_retracted_insights_rank_below_current_ones(self) -> None:
        """KNOW-7."""
        home = make_home()
        retracted = add_item(home, 1, Insight(text="copper copper copper"))
        add_item(home, 2, Retraction(), re=retracted)
        expired = add_item(home, 3, Insight(text="copper, copper!", valid_until=5))
        superseded = add_item(home, 4, Insight(text="copper and copper"))
        add_item(home, 5, Insight(text="another metal is tin", supersedes=(superseded,)))
        add_item(
            home, 6, Insight(text="in a long text about roofs the word copper stands only once")
        )
        rows = search_home(home, "copper")["hits"]
        assert [row["state"] for row in rows] == ["current", "expired", "superseded", "retracted"]
        assert [row["id"] for row in rows][1:] == [expired, superseded, retracted]

    @pytest.mark.parametrize("asker", [LOCAL_ADDRESS, "scout@lab.eu"])
    def test_answer_ranks_above_its_question_even_if_question_matches_better(
        self, asker: str
    ) -> None:
        """KNOW-7."""
        home = make_home()
        question_id = add_item(home, 1, Question(text="how well does copper conduct heat?"), asker)
        for number in range(2, 30):
            add_item(
                home, number, Insight(text=f"copper can conduct {number}"), f"peer{number}@lab.eu"
            )
        answer_id = add_item(home, 30, Answer(text="400 W/mK of heat"), "smith@lab.eu", question_id)
        rows = search_home(home, "how well does copper conduct heat?", limit=60)["hits"]
        hit_ids = [row["id"] for row in rows]
        assert hit_ids.index(answer_id) < hit_ids.index(question_id)


@pytest.mark.parametrize(
    "fields",
    [{"kinds": ("dispute",)}, {"limit": 0}],
)
def test_query_with_invalid_kind_or_limit_raises_usage_error(fields: dict[str, Any]) -> None:
    with pytest.raises(UsageError):
        Query(**fields)


def test_invalid_since_duration_raises_usage_error() -> None:
    with pytest.raises(UsageError, match="30d"):
        search_home(make_home(), "copper", since="yesterday")
