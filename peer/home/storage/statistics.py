"""Cheap counts over a home's database, for ticks and status output."""

from __future__ import annotations

from peer.home.storage.database import Database
from soma_protocol import DAY_MS, limits

# No user wrote the other kinds, so their delay or loss is not reported.
IS_REPORTED_SQL = (
    "kind NOT IN ('relay', 'copies', 'inbox', 'approvals', 'handled', 'handover', 'stopped',"
    " 'listing')"
)


def summarize_knowledge(db: Database) -> str:
    """Return a text that changes with the knowledge, and with all else that reputations depend on.

    Unlike a change stamp, it can be compared between processes. Items that are deleted without a
    retraction change it only on the next day.
    """
    [row] = db.read(
        "SELECT (SELECT row_id || id FROM node ORDER BY row_id DESC LIMIT 1),"
        " (SELECT count(*) || ' ' || total(length(keys)) FROM document),"
        " (SELECT count(*) FROM forwarded_item), (SELECT count(*) FROM misbehaviour),"
        " (SELECT group_concat(name) FROM key_value WHERE name BETWEEN 'muted:' AND 'muted;'),"
        " (SELECT value / ? FROM key_value WHERE name = 'age_ms')",
        DAY_MS,
    )
    return repr(tuple(row)) if row[0] else ""


def get_last_item_row_id(db: Database) -> int:
    """Return the row id of the newest stored item, or 0 if there is none."""
    return db.read_int("SELECT coalesce(max(row_id), 0) FROM item")


def has_short_wait_ended(db: Database, source: str, after_ms: int, until_ms: int) -> bool:
    """Return whether a briefly deferred item from a linked cluster became due between two ages."""
    sql = (
        "SELECT 1 FROM forward_queue WHERE source = ? AND due_ms > ? AND due_ms <= ?"
        " AND due_ms - since_ms <= ? LIMIT 1"
    )
    return db.read_one(sql, source, after_ms, until_ms, limits.linked_wait_ms) is not None


def has_question_since(db: Database, day: int) -> bool:
    """Return whether a question was asked or received since the home was `day` days old."""
    # The second condition selects the partial index `node_kind`.
    row = db.read_one(
        "SELECT received_day FROM node WHERE kind = 'question' AND kind <> 'insight'"
        " ORDER BY row_id DESC LIMIT 1"
    )
    return row is not None and row[0] >= day


def has_assignment(db: Database, request_id: str) -> bool:
    """Return whether a request has an assignment."""
    return db.read_one("SELECT 1 FROM assignment WHERE id = ?", request_id) is not None


def count_unassigned(db: Database, requester: str) -> tuple[int, int]:
    """Count an address's open or failed requests without an assignee, and the failed ones."""
    [(count, failed_count)] = db.read_cached(
        "SELECT count(*), total(state = 'failed') FROM assignment"
        " WHERE state NOT IN ('done', 'cancelled') AND requester = ? AND assignee = ''",
        requester,
    )
    return int(count), int(failed_count)


def may_be_reassigned(db: Database, request_id: str) -> bool:
    """Return whether a request for a group is open, so that a member's notice does not end it."""
    sql = "SELECT 1 FROM assignment WHERE id = ? AND state NOT IN ('done', 'failed', 'cancelled')"
    return db.read_one(f"{sql} AND NOT instr(target, '@')", request_id) is not None


def has_unsettled_assignment(db: Database) -> bool:
    """Return whether any assignment is open or has failed."""
    sql = "SELECT 1 FROM assignment WHERE state NOT IN ('done', 'cancelled') LIMIT 1"
    return db.read_one(sql) is not None


def summarize_requests(db: Database) -> object:
    """Return a value that changes whenever one of an agent's requests ends."""
    return db.read_one(
        "SELECT count(*), sum(state IN ('failed', 'held')), (SELECT max(id) FROM turn),"
        " (SELECT outcome FROM turn ORDER BY id DESC LIMIT 1), (SELECT count(*) FROM routine)"
        " FROM turn_cause WHERE state NOT IN ('handled', 'dropped')"
    )


def list_published_alerts(db: Database) -> list[bytes]:
    """Return the encoded alerts that members have published, last received first."""
    rows = db.read(
        "SELECT data FROM item WHERE kind = 'alert' AND audience = 'all' AND understood"
        " AND state NOT IN ('held', 'dropped', 'cancelled', 'erased') ORDER BY row_id DESC"
    )
    return [row[0] for row in rows]


def count_unacknowledged_messages(db: Database) -> dict[str, int]:
    """Count the outgoing messages without a receipt, as `queued`, `delivered` and `expired`."""
    waiting = db.read_int(
        "SELECT count(*) FROM item WHERE state = 'waiting' AND audience <> 'all'"
        f" AND {IS_REPORTED_SQL}",
    )
    paged: dict[int, int] = dict(
        db.read(
            # CROSS JOIN makes SQLite start from the few open pages.
            "SELECT delivered_at IS NOT NULL, count(*) FROM outgoing_page CROSS JOIN item"
            " ON item.is_local = 1 AND item.epoch = outgoing_page.epoch"
            " AND item.audience = outgoing_page.audience AND item.seq = outgoing_page.seq"
            " WHERE acknowledged_at IS NULL AND outgoing_page.audience <> 'all'"
            " AND item.state = 'paged'"
            f" AND {IS_REPORTED_SQL}"
            " GROUP BY 1"
        )
    )
    expired = db.read_int(
        f"SELECT count(*) FROM item WHERE is_local = 1 AND state = 'expired' AND {IS_REPORTED_SQL}",
    )
    return {
        "queued": waiting + paged.get(0, 0),
        "delivered": paged.get(1, 0),
        "expired": expired,
    }
