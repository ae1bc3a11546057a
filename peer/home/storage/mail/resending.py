"""The queries of `peer.bus.delivery.resend`, about the messages that were sent to one agent."""

from __future__ import annotations

from peer.home.storage.database import Store
from peer.home.storage.mail.retention import RetentionStore

_SENT = "item.is_local = 1 AND item.audience = ?1 AND item.state = 'paged'"
_FROM_PAGE = (
    "FROM outgoing_page AS page"
    " WHERE (page.epoch, page.audience, page.seq) = (item.epoch, item.audience, item.seq)"
)
_IS_HANDLED = (
    "(EXISTS (SELECT 1 FROM item AS reply WHERE reply.thread IN (item.thread, item.id)"
    " AND reply.thread <> reply.id AND reply.author = item.audience"
    " AND reply.kind IN ('note', 'answer', 'completion') AND reply.state <> 'erased'"
    " AND json_extract(CAST(reply.data AS TEXT), '$.re') = item.id"
    " AND json_extract(CAST(reply.data AS TEXT), '$.is_interim') IS NOT 1)"
    f" OR (item.kind <> 'question' AND EXISTS (SELECT 1 {_FROM_PAGE} AND page.processed_at)))"
)
_UNHANDLED = f"{_SENT} AND EXISTS (SELECT 1 {_FROM_PAGE}) AND NOT {_IS_HANDLED}"
_NO_PAGE = "epoch = NULL, seq = NULL, position = NULL, processed_at = NULL"


class ResendStore(Store):
    """The sent items for the agent with a full address. Writes require a transaction."""

    def list_handled_ids(self, address: str, max_items: int) -> list[str]:
        """Return the ids of the newest messages that the agent has handled."""
        sql = f"SELECT id FROM item WHERE {_SENT} AND {_IS_HANDLED} ORDER BY row_id DESC LIMIT ?2"
        return [row[0] for row in self._db.read(sql, address, max_items)]

    def requeue_unhandled(self, address: str) -> None:
        """Queue the unhandled messages for new pages."""
        self._db.write(f"UPDATE item SET state = 'waiting', {_NO_PAGE} WHERE {_UNHANDLED}", address)

    def expire_unhandled(self, address: str, now_ms: int) -> None:
        """Give up the unhandled messages, which the sender then sees as undelivered."""
        sql = f"UPDATE item SET state = 'expired', expired_at = ?2, {_NO_PAGE} WHERE {_UNHANDLED}"
        self._db.write(sql, address, now_ms)

    def expire_wrappers(self, address: str, now_ms: int) -> None:
        """Give up the queued copies and inbox updates. An entitled reader gets new ones."""
        self._db.write(
            "UPDATE item SET state = 'expired', expired_at = ?2 WHERE is_local = 1"
            " AND audience = ?1 AND state = 'waiting' AND kind IN ('copies', 'inbox')",
            address,
            now_ms,
        )

    def expire_unacknowledged(self, address: str, now_ms: int) -> None:
        """Give up the items that are in an unacknowledged page, or were queued again from one."""
        self._db.write(
            f"UPDATE item SET state = 'expired', expired_at = ?2, {_NO_PAGE}"
            f" WHERE ({_SENT} AND EXISTS (SELECT 1 {_FROM_PAGE} AND acknowledged_at IS NULL))"
            " OR (is_local = 1 AND audience = ?1 AND state = 'waiting' AND position IS NULL)",
            address,
            now_ms,
        )

    def delete_pages(self, address: str) -> None:
        """Delete all pages. The items that stay in them keep the time of their acknowledgement."""
        self._db.write(
            f"UPDATE item SET processed_at = (SELECT acknowledged_at {_FROM_PAGE})"
            f" WHERE {_SENT} AND processed_at IS NULL",
            address,
        )
        rows = self._db.read("SELECT row_id FROM outgoing_page WHERE audience = ?", address)
        RetentionStore(self._db).delete_pages([row[0] for row in rows])
