"""Vectors are computed once per knowledge node, and deleted with it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.extensions.memory.storage.vectors import CODE_BYTES, NodeVector, VectorStore
from peer.kernel.storage import Home, create_home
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
        home.knowledge.add(item, "all", (), 0)
    return item


def make_vectors(row_ids: list[int]) -> list[NodeVector]:
    return [
        NodeVector(row_id, bytes([row_id % 255 + 1]) * CODE_BYTES, b"%d" % row_id)
        for row_id in row_ids
    ]


def embed_batch(home: Home, max_nodes: int) -> list[int]:
    rows, covered = home[VectorStore].list_unembedded(max_nodes)
    if covered is not None:
        home[VectorStore].put(make_vectors([row_id for row_id, _ in rows]), covered)
    return [row_id for row_id, _ in rows]


def load_all_codes(home: Home) -> dict[int, bytes]:
    """Return the code of every node that has one, by row id."""
    chunk_starts, codes = home[VectorStore].load_codes()
    codes_by_id = {
        home[VectorStore].position_to_row_id(chunk_starts, position): codes[
            position * CODE_BYTES : (position + 1) * CODE_BYTES
        ]
        for position in range(len(codes) // CODE_BYTES)
    }
    return {row_id: code for row_id, code in codes_by_id.items() if any(code)}


@pytest.mark.integration
@given(st.lists(st.one_of(st.integers(1, 4), st.just(0)), max_size=30))
def test_each_insight_gets_one_search_embedding_however_batches_and_inserts_interleave(
    steps: list[int],
) -> None:
    """A step of 0 adds a node, and any other step embeds that many."""
    home = make_home()
    embedded = list[int]()
    added = 0
    for step in [*steps, 100, 100, 100, 100, 100, 100]:
        if step:
            new = embed_batch(home, step)
            assert new == sorted(new, reverse=True), "the newest first"
            embedded += new
        else:
            added += 1
            add_node(home, added, Insight(text=f"number {added}"))
        assert home[VectorStore].count_unembedded() == added - len(embedded)
    assert sorted(embedded) == list(range(1, added + 1))
    assert len(load_all_codes(home)) == added
    assert home[VectorStore].list_unembedded(1) == ([], None)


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
        home.knowledge.erase(AUTHOR, items[1].id, lambda data: data)
    assert sorted(load_all_codes(home)) == [1, 3, 4]
    assert home.db.read("SELECT row_id FROM vector ORDER BY row_id") == [(1,), (3,), (4,)]
    assert home[VectorStore].count_unembedded() == 0


def test_insight_erased_while_being_embedded_gets_no_search_embedding() -> None:
    """RECALL-1."""
    home = make_home()
    items = [add_node(home, row_id, Insight(text=f"number {row_id}")) for row_id in range(1, 4)]
    rows, covered = home[VectorStore].list_unembedded(10)
    assert covered == (1, 3)
    with home.transaction():
        home.knowledge.erase(AUTHOR, items[2].id, lambda data: data)
    home[VectorStore].put(make_vectors([row_id for row_id, _ in rows]), covered)
    assert sorted(load_all_codes(home)) == [1, 2]
    assert home.db.read("SELECT count(*) FROM vector") == [(2,)]
