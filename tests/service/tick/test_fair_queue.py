"""Tests for the processing order: by priority, in stream order and without starvation."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.home.storage.mail.received import UnprocessedItem
from peer.service.tick import process
from peer.service.tick.fair_queue import ITEMS_PER_TURN, iter_fair_order
from peer.service.tick.routing import get_handlers
from tests.support import homes
from tests.support.network import Network, make_network

# The priorities of the items in each (author, stream), in stream order.
Items = dict[tuple[str, int], list[int]]


class FakeReceivedStore:
    """A received-item store that is backed by lists."""

    def __init__(self, items: Items) -> None:
        self.items = items

    def count_ready_items(self) -> list[tuple[int, str, int, int]]:
        return [
            (stream, author, priority, count)
            for (author, stream), priorities in self.items.items()
            for priority, count in Counter(priorities).items()
        ]

    def list_ready_items(
        self, stream: int, after: tuple[int, int], max_items: int
    ) -> list[UnprocessedItem]:
        ((author, priorities),) = [(a, p) for (a, s), p in self.items.items() if s == stream]
        return [
            UnprocessedItem(
                stream * 100_000 + seq, "", author, "", "note", b"", 1, seq, 0, priority
            )
            for seq, priority in enumerate(priorities, 1)
            if (seq, 0) > after
        ][:max_items]


def list_order(items: Items) -> list[tuple[str, int, int]]:
    """Return (author, stream, seq) for each item in processing order."""
    ordered = iter_fair_order(FakeReceivedStore(items))  # type: ignore[arg-type]
    return [(item.author, item.row_id // 100_000, item.seq) for item in ordered]


def test_sender_with_most_urgent_message_is_processed_first_in_sending_order() -> None:
    """ACT-4, STREAM-5."""
    order = list_order({("a", 1): [2, 2], ("b", 2): [4, 0], ("c", 3): [1]})
    assert order == [("b", 2, 1), ("b", 2, 2), ("c", 3, 1), ("a", 1, 1), ("a", 1, 2)]


def test_senders_message_stream_has_priority_only_while_it_holds_urgent_messages() -> None:
    """ACT-4."""
    order = list_order({("a", 1): [2, 2], ("a", 2): [0, 3, 3]})
    assert order == [("a", 2, 1), ("a", 1, 1), ("a", 1, 2), ("a", 2, 2), ("a", 2, 3)]


@pytest.mark.integration
def test_flood_of_urgent_items_delays_other_authors_by_at_most_one_turn() -> None:
    """ACT-4."""
    order = list_order(
        {("flooder", 1): [0] * 10_000, ("patient", 2): [4] * 10, ("usual", 3): [2] * 40}
    )
    usual = [position for position, (author, _, _) in enumerate(order) if author == "usual"]
    patient = [position for position, (author, _, _) in enumerate(order) if author == "patient"]
    assert usual[:17] == [*range(64, 80), 64 + 16 + 4 + 64]
    assert patient[-1] < 3 * (64 + 16 + 4)


@pytest.mark.integration
def test_sender_gets_no_extra_processing_turns_by_opening_many_message_streams() -> None:
    """ACT-4."""
    items: Items = {("many", stream): [0] * 100 for stream in range(1, 50)}
    order = list_order(items | {("one", 99): [4] * 4})
    assert [position for position, (author, _, _) in enumerate(order) if author == "one"] == [
        64,
        65,
        66,
        67,
    ]


@given(
    st.dictionaries(
        st.tuples(st.sampled_from("abc"), st.integers(1, 6)),
        st.lists(st.integers(0, 4), min_size=1, max_size=150),
        max_size=6,
    )
)
def test_fair_order_yields_each_item_once_in_stream_order_without_starvation(items: Items) -> None:
    """ACT-4, STREAM-5."""
    items = {
        (author, stream): p
        for (author, stream), p in items.items()
        if sum(s == stream for _, s in items) == 1
    }
    order = list_order(items)
    assert len(order) == len(set(order)) == sum(map(len, items.values()))
    for author, stream in items:
        seqs = [seq for a, s, seq in order if (a, s) == (author, stream)]
        assert seqs == sorted(seqs)
    authors = {author for author, _ in items}
    for author in authors:
        positions = [position for position, (a, _, _) in enumerate(order) if a == author]
        gaps = [b - a for a, b in pairwise(positions)]
        assert max(gaps, default=1) <= 2 * (len(authors) - 1) * ITEMS_PER_TURN[0] + 1


def list_processed_in_order(network: Network, name: str) -> list[str]:
    done = [item for item in homes.list_received(network.peers[name]) if item.processed]
    return [
        item.body["text"]
        for item in sorted(done, key=lambda item: (item.processed_at, item.row_id))
    ]


def test_tick_processes_higher_priority_message_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """ACT-4."""
    monkeypatch.setattr(process, "MAX_ITEMS_PER_TICK", 1)
    monkeypatch.setattr(process, "MAX_BATCH_ITEMS", 1)
    network = make_network("core", "scout", "smith")
    network.peers["scout"].handlers = {"note": lambda received, view: []}
    network.send("core", "scout", "whenever", priority=4)
    network.send("smith", "scout", "now", priority=0)
    report = network.tick("scout")
    assert any("too many items" in line for line in report.problems)
    assert list_processed_in_order(network, "scout") == ["now"]
    network.clock.advance(1_000)
    network.tick("scout")
    assert list_processed_in_order(network, "scout") == ["now", "whenever"]


def test_failed_item_is_attempted_only_once_per_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    """ACT-3."""
    network = make_network()
    attempts: list[str] = []

    def fail(received: object, view: object) -> list[object]:
        attempts.append("once")
        raise ValueError("no")

    scout = network.peers["scout"]
    scout.handlers = {**get_handlers(scout), "note": fail}  # type: ignore[dict-item]
    network.send("core", "scout", "bad")
    network.tick("scout")
    assert attempts == ["once"]
