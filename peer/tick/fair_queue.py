"""Whose items are processed next: urgent ones sooner, and everybody's in a while.

Rules: in a round every author whose items wait has one turn; the author of the most urgent waiting
item comes first, and has the longest turn. Inside a turn its stream with the most urgent item comes
first; inside a stream the order never changes (STREAM-5), so what is urgent brings forward what
stands before it. Nobody starves: whatever others call urgent, each of them has at most two turns,
of 64 items, between two of mine, and a turn has at least 4.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from peer.storage.received import ReceivedStore, UnprocessedItem

# By the priority of the most urgent item that an author has waiting, 0 to 4.
ITEMS_PER_TURN = (64, 32, 16, 8, 4)
_READ_BATCH_SIZE = 100


class _StreamQueue:
    """What waits in one stream, in its order; how many of each priority."""

    def __init__(self, store: ReceivedStore, stream: int) -> None:
        self._store = store
        self._stream = stream
        self._buffer: deque[UnprocessedItem] = deque()
        self._position = (0, -1)
        self.counts = [0] * len(ITEMS_PER_TURN)

    @property
    def rank(self) -> tuple[int, int]:
        """Its most urgent priority, and the stream; lower comes first."""
        return next(
            (p for p, count in enumerate(self.counts) if count), len(self.counts)
        ), self._stream

    def pop(self) -> UnprocessedItem | None:
        """The next item, None where none is left."""
        if not self._buffer:
            self._buffer.extend(
                self._store.list_ready_items(self._stream, self._position, _READ_BATCH_SIZE)
            )
        if not self._buffer:
            self.counts = [0] * len(self.counts)
            return None
        new = self._buffer.popleft()
        self._position = (new.seq, new.position)
        self.counts[new.priority] -= 1
        return new


def iter_fair_order(store: ReceivedStore) -> Iterator[UnprocessedItem]:
    """Every item that can be processed now, in the order of acting; each once."""
    authors: dict[str, dict[int, _StreamQueue]] = {}
    for stream, author, priority, count in store.count_ready_items():
        queues = authors.setdefault(author, {})
        queues.setdefault(stream, _StreamQueue(store, stream)).counts[priority] = count
    while authors:
        ranks = {author: min(q.rank for q in queues.values()) for author, queues in authors.items()}
        for author in sorted(authors, key=ranks.__getitem__):
            yield from _take_turn(authors[author], ITEMS_PER_TURN[ranks[author][0]])
            if not authors[author]:
                del authors[author]


def _take_turn(queues: dict[int, _StreamQueue], max_items: int) -> Iterator[UnprocessedItem]:
    """At most so many items of one author; queues that are empty go."""
    while queues and max_items:
        first = min(queues, key=lambda stream: queues[stream].rank)
        new = queues[first].pop()
        if new is not None:
            max_items -= 1
            yield new
        if not any(queues[first].counts):
            del queues[first]
