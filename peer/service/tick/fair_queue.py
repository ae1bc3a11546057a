"""Order received items for processing by priority, without starving any author.

In each round, every author with pending items gets one turn. The author of the most urgent item
goes first and gets the longest turn. Within a turn, the stream with the most urgent item goes
first. The order within a stream never changes (STREAM-5), so an urgent item also advances the items
before it.

Between two turns of one author, every other author gets at most two turns of 64 items. A turn is at
least 4 items long.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from peer.home.storage.mail.received import ReceivedStore, UnprocessedItem

# The turn length, indexed by the priority (0 to 4) of the author's most urgent item.
ITEMS_PER_TURN = (64, 32, 16, 8, 4)
_READ_BATCH_SIZE = 100


class _StreamQueue:
    """The pending items of one stream in order, with a count for each priority."""

    def __init__(self, store: ReceivedStore, stream: int) -> None:
        self._store = store
        self._stream = stream
        self._buffer: deque[UnprocessedItem] = deque()
        self._position = (0, -1)
        self.counts = [0] * len(ITEMS_PER_TURN)

    @property
    def rank(self) -> tuple[int, int]:
        """The most urgent pending priority and the stream id; lower sorts first."""
        priorities = (priority for priority, count in enumerate(self.counts) if count)
        return next(priorities, len(self.counts)), self._stream

    def pop(self) -> UnprocessedItem | None:
        """Remove and return the next item, or None if the stream is exhausted."""
        if not self._buffer:
            self._buffer.extend(
                self._store.list_ready_items(self._stream, self._position, _READ_BATCH_SIZE)
            )
        if not self._buffer:
            self.counts = [0] * len(self.counts)
            return None
        item = self._buffer.popleft()
        self._position = (item.seq, item.position)
        self.counts[item.priority] -= 1
        return item


def iter_fair_order(store: ReceivedStore) -> Iterator[UnprocessedItem]:
    """Yield each item that is ready for processing once, round-robin by author and priority."""
    authors: dict[str, dict[int, _StreamQueue]] = {}
    for stream, author, priority, count in store.count_ready_items():
        queues = authors.setdefault(author, {})
        queues.setdefault(stream, _StreamQueue(store, stream)).counts[priority] = count
    while authors:
        ranks = {
            author: min(queue.rank for queue in queues.values())
            for author, queues in authors.items()
        }
        for author in sorted(authors, key=ranks.__getitem__):
            yield from _take_turn(authors[author], ITEMS_PER_TURN[ranks[author][0]])
            if not authors[author]:
                del authors[author]


def _take_turn(queues: dict[int, _StreamQueue], max_items: int) -> Iterator[UnprocessedItem]:
    """Yield up to `max_items` items of one author, removing the queues that become empty."""
    while queues and max_items:
        most_urgent = min(queues, key=lambda stream: queues[stream].rank)
        item = queues[most_urgent].pop()
        if item is not None:
            max_items -= 1
            yield item
        if not any(queues[most_urgent].counts):
            del queues[most_urgent]
