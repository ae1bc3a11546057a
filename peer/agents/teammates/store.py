"""The queries about a team in one peer's database."""

from __future__ import annotations

from peer.home.storage.database import Store

_SEVERITY = "json_extract(CAST({}.data AS TEXT), '$.body.severity')"


class TeamStore(Store):
    """Finds items in the table `item`. Each method returns row ids, the newest first."""

    def list_open_alerts(self, limit: int) -> list[int]:
        """Find the warnings and critical alerts, sent or received, that are not resolved."""
        return self._list(
            "SELECT row_id FROM item WHERE kind = 'alert' AND thread = id AND understood"
            " AND +state IN ('new', 'processed', 'waiting', 'paged')"
            f" AND {_SEVERITY.format('item')} IN ('warn', 'critical') AND NOT EXISTS"
            " (SELECT 1 FROM item AS later WHERE later.thread = item.id"
            " AND later.thread <> later.id AND later.author = item.author"
            " AND +later.kind = 'alert' AND later.understood AND later.state <> 'erased'"
            f" AND {_SEVERITY.format('later')} = 'info') ORDER BY row_id DESC LIMIT ?",
            limit,
        )

    def list_sent(self, limit: int) -> list[int]:
        """Find the direct notes, questions and answers that the peer has written."""
        return self._list(
            "SELECT row_id FROM item WHERE is_local = 1 AND stored_at > 0 AND +auto = 0"
            " AND +audience <> 'all' AND +kind IN ('note', 'question', 'answer')"
            " ORDER BY stored_at DESC LIMIT ?",
            limit,
        )

    def list_received(self, window: int) -> list[int]:
        """Find the direct mail that turns and people have written, among the last items."""
        return self._list(
            "SELECT row_id FROM item WHERE row_id > (SELECT max(row_id) FROM item) - ?"
            " AND +is_local = 0 AND +auto = 0 AND +audience <> 'all'"
            " AND +kind IN ('note', 'question', 'answer') ORDER BY row_id DESC",
            window,
        )

    def _list(self, sql: str, *values: object) -> list[int]:
        return [row[0] for row in self._db.read(sql, *values)]
