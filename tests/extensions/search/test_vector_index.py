"""The behaviour that semantic search has with the local and with the shared vector index."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from peer.bus.mail.erase import erase_item
from peer.extensions.search import embedding
from peer.extensions.search.embedding import search as model_search
from peer.extensions.search.embedding import vector_source
from peer.extensions.search.embedding.full_index import build_full_index
from peer.extensions.search.embedding.model import DIMENSIONS, compute_cosines
from peer.extensions.search.embedding.postgres import open_shared_index
from peer.extensions.search.embedding.search import ModelSearch
from peer.extensions.search.embedding.semantic import SemanticIndex
from peer.knowledge.insights.recall import KnowledgeSearch, Query, RecallHit, ignore_progress
from peer.knowledge.insights.visibility import filter_visible
from soma_protocol.messages import Insight
from tests.support.network import make_insight, make_network
from tests.support.servers.postgres import PostgresServer, run_postgres

pytestmark = [pytest.mark.integration, pytest.mark.model]

QUERY = "storage exhausted"  # It shares no word with a note, so only an embedding can match.
DISK = "no space is left on the disk"
MEMORY = "the server ran out of memory"
POEM = "a poem about the sea"


class Team:
    """An author, whose notes are indexed, and a reader that searches them."""

    def __init__(self, author_url: str, reader_url: str) -> None:
        self.network = make_network("author", "reader")
        self.author = self.network.peers["author"]
        self.reader = self.network.peers["reader"]
        self.author_index = open_shared_index(author_url, self.author.identity)
        self.reader_index = open_shared_index(reader_url, self.reader.identity)

    def publish(self, *insights: Insight, to: str = "all") -> list[str]:
        item_ids = [self.network.send("author", to, insight).ids[0] for insight in insights]
        self.network.run_rounds(2)
        build_full_index(self.author.home, self.author_index, ignore_progress)
        return item_ids

    def search(self, for_peer: str | None = None, **options: Any) -> tuple[RecallHit, ...]:
        reader = self.reader
        visible = partial(filter_visible, reader, [for_peer]) if for_peer else None
        search = KnowledgeSearch(
            reader.home,
            reader.address,
            reader.clock.wall_ms(),
            visible,
            semantic=ModelSearch(reader.home, self.reader_index),
        )
        query = Query(text=QUERY, **options)
        return search.run(query, ignore_progress).hits

    def search_texts(self, **options: Any) -> list[str]:
        return [hit.text for hit in self.search(**options)]


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    with run_postgres() as running:
        yield running


@pytest.fixture(params=["local", "postgres", "postgres is down"])
def team(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Team:
    if request.param == "local":
        return Team("", "")
    if request.param == "postgres is down":
        return Team("", "postgresql://127.0.0.1:1/none")
    if request.param == "postgres":
        # The reader's local index stays empty, so every hit must come from the server.
        monkeypatch.setattr(model_search, "MAX_EMBEDDINGS_PER_SEARCH", 0)
    url = request.getfixturevalue("server").create_database()
    return Team(url, url)


def test_empty_index_has_no_hits(team: Team) -> None:
    assert team.search() == ()


def test_hits_are_ordered_by_the_cosine_of_their_text(team: Team) -> None:
    """RECALL-11."""
    team.publish(*(Insight(text=text) for text in (POEM, MEMORY, DISK, "the queue is full")))
    hits = team.search()
    query, *vectors = embedding.load_embedder().embed([QUERY, *(hit.text for hit in hits)])
    cosines = [float(vector @ query) for vector in vectors]
    assert {DISK, MEMORY} <= {hit.text for hit in hits}
    assert cosines == sorted(cosines, reverse=True)
    assert [hit.similarity for hit in hits] == pytest.approx(cosines, abs=0.003)


def test_note_published_after_a_search_is_found(team: Team) -> None:
    team.publish(make_insight(POEM))
    team.search()
    team.publish(make_insight(DISK))
    assert team.search_texts(limit=1) == [DISK]


def test_filters_restrict_the_hits(team: Team) -> None:
    team.publish(make_insight(DISK, "disks"), make_insight(MEMORY, "servers"))
    assert team.search_texts(topic="servers") == [MEMORY]
    assert team.search_texts(kinds=["question"]) == []


def test_match_is_found_behind_nearer_notes_that_fail_the_filter(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(vector_source, "_SEARCH_LIMITS", (1, 2_000))
    team.publish(make_insight(QUERY))
    team.publish(replace(make_insight(MEMORY), topics=("ram",)))
    assert team.search_texts(topic="ram") == [MEMORY]


def test_note_that_the_reader_has_not_received_is_no_hit(team: Team) -> None:
    """RECALL-10."""
    team.publish(make_insight(MEMORY))
    team.network.send("author", "all", make_insight(DISK))
    build_full_index(team.author.home, team.author_index, ignore_progress)
    assert team.search_texts() == [MEMORY]


def test_erased_note_is_no_hit(team: Team) -> None:
    """RECALL-10."""
    erased_id, _ = team.publish(make_insight(DISK), make_insight(MEMORY))
    assert DISK in team.search_texts()
    erase_item(team.author, erased_id)
    team.network.run_rounds(2)
    assert team.search_texts() == [MEMORY]


def test_local_note_is_hidden_from_a_reader_in_another_cluster(team: Team) -> None:
    """RECALL-10."""
    team.publish(make_insight(DISK, "local"))
    assert team.search_texts(for_peer=team.author.address) == [DISK]
    assert team.search_texts(for_peer="visitor@other.eu") == []


def test_direct_message_is_found_only_by_its_recipient(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A direct message never reaches the server, so the reader has to embed it.
    monkeypatch.setattr(model_search, "MAX_EMBEDDINGS_PER_SEARCH", 10)
    team.publish(make_insight(DISK), to="reader")
    assert team.search_texts() == [DISK]
    assert team.search_texts(for_peer=team.author.address) == []


def test_indexing_resumes_where_its_budget_ended(team: Team) -> None:
    team.publish(*map(make_insight, (DISK, MEMORY, POEM)))
    with closing(SemanticIndex(team.reader.home, shared=team.reader_index)) as index:
        assert [index.embed_pending(1, ignore_progress) for _ in range(4)] == [2, 1, 0, 0]
        assert index.source.computed + index.source.copied == 3


@pytest.mark.parametrize("count", [0, 1, 600])
def test_each_of_many_vectors_gets_its_own_cosine(count: int) -> None:
    np = pytest.importorskip("numpy")
    axes = np.eye(DIMENSIONS, dtype="<f2")
    query = np.arange(DIMENSIONS, dtype=np.float32)
    query /= np.linalg.norm(query)
    stored = {key: axes[key % DIMENSIONS].tobytes() for key in range(count, 0, -1)}
    assert compute_cosines(query, stored) == {key: query[key % DIMENSIONS] for key in stored}
