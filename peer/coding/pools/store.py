"""Delete the delivery state of pool workers that are gone.

Their task messages and attempts belong to the tasks' history, and follow the usual retention.
"""

from __future__ import annotations

import json
from collections.abc import Collection

from peer.coding.tasks.state_keys import (
    COMMIT_REQUEST_AGE_MS,
    COMMIT_RESENDS,
    PRESUMED_SILENT_AT,
    RECORDS_SENT_AT,
    TASK_SIGNER,
)
from peer.home.storage import Home, state_keys
from soma_protocol.names import get_worker_pool

# Each of these columns holds a short name, or a full address.
_PEER_COLUMNS = (
    ("neighbour", "name"),
    ("incoming_receipt", "reader"),
    ("outgoing_receipt", "author"),
    ("damaged_page", "author"),
    ("task_subscriber", "address"),
)
_KEY_FAMILIES = (
    state_keys.ENDED_EPOCHS,
    state_keys.ENDED_EPOCH_HEARTBEATS,
    state_keys.RECEIPT_RECHECK,
    state_keys.HAS_OUTBOX_MAIL,
    state_keys.RECIPIENT_KEY,
    state_keys.INBOX_CONGESTED,
    state_keys.DOWNLOAD_BLOCKED_TICK,
    state_keys.UNREAD_FEED,
    state_keys.LAST_RECEIPT,
    state_keys.CONFIRMED_ORDERS,
    PRESUMED_SILENT_AT,
    RECORDS_SENT_AT,
    TASK_SIGNER,
    COMMIT_REQUEST_AGE_MS,
    COMMIT_RESENDS,
)


def delete_departed_workers(home: Home, workers: Collection[str], pools: Collection[str]) -> None:
    """Delete the rows of all former workers, and drop unsent items. Requires a transaction.

    Args:
        home: The home.
        workers: The short names of the workers that stay.
        pools: The pools in the roster. The page counter of each former worker stays as long as its
            pool, so that no page number is signed twice if its request is replayed.
    """
    db = home.db

    def is_departed(value: str) -> bool:
        return bool(get_worker_pool(value)) and value.partition("@")[0] not in workers

    def select_departed(table: str, column: str) -> list[tuple[str]]:
        rows = db.read(f"SELECT DISTINCT {column} FROM {table}")
        return [(row[0],) for row in rows if is_departed(row[0])]

    db.write_many(
        "UPDATE item SET state = 'dropped' WHERE state = 'waiting' AND audience = ?",
        [(audience,) for audience in home.sent.list_pending_audiences() if is_departed(audience)],
    )
    for (audience,) in select_departed("outgoing_page", "audience"):
        pages = db.read("SELECT row_id FROM outgoing_page WHERE audience = ?", audience)
        home.retention.delete_pages([row[0] for row in pages])
    # The ids of the newest pages are used again, and must not count as old then.
    db.write(
        "UPDATE age_cutoff SET page_row_id ="
        " min(page_row_id, (SELECT coalesce(max(row_id), 0) FROM outgoing_page))"
    )
    for table in ("transfer_commit", "transfer_bundle"):
        db.write_many(
            f"DELETE FROM {table} WHERE channel = ?1"
            " AND NOT EXISTS (SELECT 1 FROM transfer_pending WHERE channel = ?1)"
            " AND NOT EXISTS (SELECT 1 FROM transfer_claim WHERE channel = ?1)",
            select_departed(table, "channel"),
        )
    for table, column in _PEER_COLUMNS:
        db.write_many(f"DELETE FROM {table} WHERE {column} = ?", select_departed(table, column))
    authors = select_departed("incoming_stream", "author")
    db.write_many(
        "DELETE FROM incoming_page WHERE stream_row_id IN"
        " (SELECT row_id FROM incoming_stream WHERE author = ?)",
        authors,
    )
    db.write(
        "DELETE FROM incoming_stream WHERE author IN (SELECT value FROM json_each(?))"
        " AND row_id NOT IN (SELECT stream_row_id FROM item WHERE stream_row_id IS NOT NULL)",
        json.dumps([author for (author,) in authors]),
    )
    db.write_many(
        "DELETE FROM outgoing_stream WHERE audience = ?",
        [
            row
            for row in select_departed("outgoing_stream", "audience")
            if get_worker_pool(row[0]) not in pools
        ],
    )
    for family in _KEY_FAMILIES:
        for suffix in list(filter(is_departed, home.state.list_suffixes(family))):
            home.state.delete(family[suffix])
