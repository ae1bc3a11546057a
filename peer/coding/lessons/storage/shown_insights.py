"""Store which insights each agent conversation has been shown, so that none is repeated."""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.storage.database import Store
from soma_protocol import DAY_MS

KEEP_MS = 30 * DAY_MS  # A conversation that is resumed later may be shown an insight again.


class ShownInsightStore(Store):
    """The table `shown_insight`. Writes require a transaction."""

    def list_digests(self, conversation: str) -> set[str]:
        """Return the digests of the texts that a conversation has been shown."""
        rows = self._db.read(
            "SELECT digest FROM shown_insight WHERE conversation = ?", conversation
        )
        return {digest for (digest,) in rows}

    def add(self, conversation: str, digests: Iterable[str], now_ms: int) -> None:
        """Record the texts that a conversation is shown now, and delete old records."""
        self._db.write("DELETE FROM shown_insight WHERE shown_at < ?", now_ms - KEEP_MS)
        for digest in digests:
            sql = (
                "INSERT INTO shown_insight (conversation, digest, shown_at) VALUES (?, ?, ?)"
                " ON CONFLICT (conversation, digest) DO UPDATE SET shown_at = excluded.shown_at"
            )
            self._db.write(sql, conversation, digest, now_ms)

    def charge(self, conversation: str, digest: str, budget: str, size: int) -> None:
        """Count the bytes of a recorded text against one of a conversation's budgets."""
        sql = "UPDATE shown_insight SET budget = ?, size = ? WHERE conversation = ? AND digest = ?"
        self._db.write(sql, budget, size, conversation, digest)

    def sum_sizes(self, conversation: str) -> dict[str, int]:
        """Return the bytes that a conversation has used, by budget."""
        sql = "SELECT budget, sum(size) FROM shown_insight WHERE conversation = ? GROUP BY budget"
        return dict(self._db.read(sql, conversation))

    def forget(self, conversation: str) -> None:
        """Delete the records of a conversation that has lost its context."""
        self._db.write("DELETE FROM shown_insight WHERE conversation = ?", conversation)
