"""Vectors are computed once per knowledge node, indexed, and deleted with it."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from peer.extensions.search.embedding import nearest
from peer.extensions.search.embedding.model import DIMENSIONS, compute_cosines
from peer.extensions.search.vectors import SEGMENT_ROWS, NodeVector, VectorStore
from peer.home.storage import Home, create_home
from peer.knowledge.storage.index import NodeFilter
from soma_protocol.messages import Body, Dispute, Insight, Item, ItemHead, build_item
from tests.support.network import SeededEntropy

AUTHOR = "scout@lab.eu"
COUNT = 2 * SEGMENT_ROWS + 50
GROUPS = 100


def make_home() -> Home:
    return create_home(":memory:", SeededEntropy("vectors").random_bytes)


def add_node(home: Home, row_id: int, body: Body, re: str | None = None) -> Item:
    item = build_item(
        ItemHead(author=AUTHOR, kind=body.kind, salt=f"{row_id:022}", at=row_id, re=re), body
    )
    with home.transaction():
        home.nodes.add(item, "all", (), 0)
    return item


def make_vectors(row_ids: list[int]) -> list[NodeVector]:
    return [NodeVector(row_id, b"%d" % row_id) for row_id in row_ids]


def embed_batch(home: Home, max_nodes: int) -> list[int]:
    row_ids = home[VectorStore].list_unembedded(max_nodes)
    home[VectorStore].put(make_vectors(row_ids))
    return row_ids


def test_disputes_of_an_insight_get_no_search_embedding() -> None:
    home = make_home()
    insight = add_node(home, 1, Insight(text="copper conducts"))
    add_node(home, 2, Dispute(reason="not this alloy"), re=insight.id)
    assert home[VectorStore].count_unembedded() == 1
    assert embed_batch(home, 10) == [1]
    assert list(home[VectorStore].load_embeddings([1, 2])) == [1]


def test_erasing_an_insight_deletes_its_search_embedding() -> None:
    """RECALL-1."""
    home = make_home()
    items = [add_node(home, row_id, Insight(text=f"number {row_id}")) for row_id in range(1, 5)]
    embed_batch(home, 10)
    with home.transaction():
        home.nodes.erase(AUTHOR, items[1].id, lambda data: data)
    assert sorted(home[VectorStore].list_row_ids()) == [1, 3, 4]
    assert home.db.read("SELECT row_id FROM vector ORDER BY row_id") == [(1,), (3,), (4,)]
    assert home[VectorStore].count_unembedded() == 0


def test_insight_erased_while_being_embedded_gets_no_search_embedding() -> None:
    """RECALL-1."""
    home = make_home()
    items = [add_node(home, row_id, Insight(text=f"number {row_id}")) for row_id in range(1, 4)]
    row_ids = home[VectorStore].list_unembedded(10)
    with home.transaction():
        home.nodes.erase(AUTHOR, items[2].id, lambda data: data)
    home[VectorStore].put(make_vectors(row_ids))
    assert sorted(home[VectorStore].list_row_ids()) == [1, 2]
    assert home.db.read("SELECT count(*) FROM vector") == [(2,)]


class Library:
    """A home with two complete segments, whose vectors form groups of similar ones."""

    def __init__(self) -> None:
        np = pytest.importorskip("numpy")
        self.home = make_home()
        self.store = self.home[VectorStore]
        self.items = {
            row_id: add_node(self.home, row_id, Insight(text=f"number {row_id}"))
            for row_id in range(1, COUNT)
        }
        noise = np.random.default_rng(1).standard_normal((COUNT + GROUPS, DIMENSIONS), np.float32)
        vectors = noise[GROUPS:] + noise[np.arange(COUNT) % GROUPS]
        self.vectors = vectors / np.linalg.norm(vectors, axis=1, keepdims=True)

    def embed(self, row_id: int, like: int | None = None) -> None:
        self.store.put([NodeVector(row_id, self.vectors[like or row_id].astype("<f2").tobytes())])

    def embed_all(self, skipped: int = 0) -> None:
        for row_id in self.items.keys() - {skipped}:
            self.embed(row_id)
        nearest.update_index(self.home)

    def search(self, like: int, **options: Any) -> list[int]:
        return [*nearest.find_nearest(self.home, self.vectors[like], NodeFilter(**options), 5)]


@pytest.fixture
def library(monkeypatch: pytest.MonkeyPatch) -> Library:
    pytest.importorskip("faiss")
    monkeypatch.setattr(nearest, "MIN_INDEXED_NODES", 0)
    return Library()


@pytest.mark.parametrize("first", [1, SEGMENT_ROWS, COUNT - 70])
@pytest.mark.integration
def test_indexed_search_equals_exact_search_under_any_filter(library: Library, first: int) -> None:
    library.embed_all()
    stored = library.store.load_embeddings(range(first, COUNT))
    for like in (1, SEGMENT_ROWS - 1, SEGMENT_ROWS, 2 * SEGMENT_ROWS, COUNT - 1):
        cosines = compute_cosines(library.vectors[like], stored)
        expected = sorted(cosines, key=cosines.__getitem__, reverse=True)[:5]
        assert library.search(like, since_ms=first) == expected


@pytest.mark.integration
def test_indexed_search_compares_few_vectors(library: Library) -> None:
    library.embed_all()
    with patch.object(nearest, "compute_cosines", wraps=compute_cosines) as spy:
        assert library.search(7)[0] == 7
    assert len(spy.call_args.args[1]) < COUNT / 4


@pytest.mark.integration
def test_erasure_deletes_the_index_of_its_segment_at_once(library: Library) -> None:
    """RECALL-1."""
    library.embed_all()
    with library.home.transaction():
        library.home.nodes.erase(AUTHOR, library.items[7].id, lambda data: data)
    assert [*library.store.load_segments()] == [1]
    assert 7 not in library.search(7)
    assert [*library.store.load_segments()] == [0, 1]


@pytest.mark.integration
def test_late_and_corrected_vectors_are_found(library: Library) -> None:
    library.embed_all(skipped=7)
    assert (library.store.count_unembedded(), library.store.list_unembedded(9)) == (1, [7])
    assert library.search(8)[0] == 8
    library.embed(7)
    assert library.search(7)[0] == 7
    library.embed(9, like=7)
    assert library.search(7)[:2] == [9, 7]
