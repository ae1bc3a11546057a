"""Vectors are computed once per knowledge node, and deleted with it."""

from __future__ import annotations

from peer.extensions.memory.storage.vectors import NodeVector, VectorStore
from peer.home.storage import Home, create_home
from soma_protocol.messages import Body, Dispute, Insight, Item, ItemHead, build_item
from tests.support.network import SeededEntropy

AUTHOR = "scout@lab.eu"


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
