"""Cheap counts over a home's database, for ticks and status output."""

from __future__ import annotations

import zlib
from typing import Final, NamedTuple

from peer.kernel.storage import state_keys
from peer.kernel.storage.database import Database
from peer.kernel.storage.key_value import KeyValueStore
from soma_protocol import DAY_MS

_ANY_TASK = "SELECT 1 FROM task UNION ALL SELECT 1 FROM task_standby LIMIT 1"
# The reason code in `agent_run.state` for a remote attempt whose worker stopped renewing its lease.
LEASE_EXPIRED: Final = "lease-expired"
_SESSION_TIMEOUT_MS = 15 * 60_000  # No hook reports that a window was closed.


def has_task_work(db: Database) -> bool:
    """Return whether any task is active or has data to send or unpack."""
    if db.read_one(_ANY_TASK) is None:  # Compiling the next query costs more than running it.
        return False
    states = ("open", "running", "waiting", "scheduled", "merging", "reviewing", "submitted")
    sources = [
        *(f"task WHERE state = '{state}'" for state in states),
        "transfer_pending",
        "task_subscriber WHERE is_standby AND sent_revision < 0",
        "task_subscriber CROSS JOIN task ON row_id = task_row_id WHERE coordinator = ''"
        " AND sent_revision < revision",
    ]
    query = " UNION ALL ".join(f"SELECT 1 FROM {source}" for source in sources)
    return db.read_one(f"{query} LIMIT 1") is not None


def list_task_roles(db: Database) -> set[str]:
    """Return the peer's roles in the tasks that it shares with other peers and that are under way.

    The roles are `coordinator`, `worker`, `submitter`, `standby` and otherwise `observer`.
    Tasks that wait for a person do not count, because that can take days.
    """
    if db.read_one(_ANY_TASK) is None:
        return set()
    select = (
        "SELECT CASE WHEN coordinator = '' THEN 'coordinator' WHEN assignee IS NULL THEN 'worker'"
        " WHEN submitter = '' THEN 'submitter' ELSE 'observer' END FROM task"
        " WHERE (submitter <> '' OR coordinator <> '' OR json_extract(options, '$.on') <> ''"
        " OR json_extract(options, '$.squad') <> '')"
    )
    states = ("open", "running", "merging", "reviewing", "submitted")
    conditions = [
        *(f"state = '{state}'" for state in states),
        "state = 'waiting' AND open_dependencies + awaiting_approval = 0",
    ]
    query = " UNION ".join(f"{select} AND {condition}" for condition in conditions)
    query += " UNION SELECT 'standby' FROM task_standby WHERE is_active"
    return {str(row[0]) for row in db.read_cached(query)}


def may_use_forge(db: Database) -> bool:
    """Return whether the home knows a repository on a forge, or has work for a pull request."""
    return bool(
        db.read_cached(
            "SELECT 1 FROM forge_repository UNION ALL SELECT 1 FROM merge_queue"
            " WHERE submitter = '' AND json_extract(state, '$.pull_request') <> '' LIMIT 1"
        )
    )


def is_watching(db: Database) -> bool:
    """Return whether the labelled issues of any repository become tasks."""
    return bool(db.read_cached("SELECT 1 FROM forge_repository WHERE label <> '' LIMIT 1"))


def list_poll_times(db: Database) -> dict[str, int]:
    """Return the wall-clock time of the next poll, by the URL of each repository that needs one."""
    return dict(
        db.read_cached(
            "SELECT url, next_poll_at FROM forge_repository WHERE label <> ''"
            " OR url IN (SELECT repository FROM forge_issue WHERE state = 'active'"
            " OR state = 'ended' AND json_extract(feedback, '$.is_unfinished'))"
            " OR url IN (SELECT repository FROM pull_request WHERE state = 'open') ORDER BY url"
        )
    )


def summarize_pull_request_work(db: Database) -> int:
    """Return a checksum of the user's finished tasks for pull requests, or 0 if there are none."""
    rows = db.read_cached(
        "SELECT id, state, json_extract(code, '$.landed') FROM task"
        " WHERE (state = 'done' OR state = 'cancelled') AND submitter = ''"
        " AND (json_extract(options, '$.pull_request') OR id IN (SELECT key FROM pull_request,"
        " json_each(tasks) WHERE state IN ('pending', 'open'))) ORDER BY row_id"
    )
    # The user's own publication ends the problem about a failed one.
    heads = db.read_cached("SELECT head, number FROM pull_request ORDER BY row_id")
    return zlib.crc32(ascii((rows, heads)).encode()) if rows else 0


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


def summarize_pending_actions(db: Database) -> str:
    """Return a text that changes with the problems, tasks, approvals and agents' needs."""
    rows = db.read(
        "SELECT count(*), total(since_ms) FROM problem"
        " WHERE resolved_at IS NULL AND severity = 'critical'"
        " UNION ALL SELECT count(*), total(since_ms) FROM task"
        " WHERE (state = 'review' OR state = 'needs_input' OR state = 'failed')"
        " UNION ALL SELECT coalesce(max(row_id), 0), 0 FROM task"
        " UNION ALL SELECT coalesce(max(rowid), 0), 0 FROM task_standby"
        " UNION ALL SELECT count(*) > 0, 0 FROM task"
        " WHERE (state = 'open' OR state = 'running' OR state = 'merging')"
        " UNION ALL SELECT count(*), total(requested_at) FROM approval_request WHERE state = 'open'"
        " UNION ALL SELECT count(json_extract(agent, '$.reason')),"
        " total(length(json_extract(agent, '$.reason')))"
        " + total(json_extract(agent, '$.failed_causes'))"
        " + total(json_extract(agent, '$.held_causes')) FROM neighbour WHERE agent <> ''"
    )
    return " ".join(f"{count}:{total:.0f}" for count, total in rows)


def get_last_item_row_id(db: Database) -> int:
    """Return the row id of the newest stored item, or 0 if there is none."""
    return _query_count(db, "SELECT coalesce(max(row_id), 0) FROM item")


def has_question_since(db: Database, day: int) -> bool:
    """Return whether a question was asked or received since the home was `day` days old."""
    # The second condition selects the partial index `node_kind`.
    row = db.read_one(
        "SELECT received_day FROM node WHERE kind = 'question' AND kind <> 'insight'"
        " ORDER BY row_id DESC LIMIT 1"
    )
    return row is not None and row[0] >= day


def has_urgent_item_after(db: Database, row_id: int) -> bool:
    """Return whether a request, an escalation, a question or a turn's mail followed an item."""
    query = (
        "SELECT 1 FROM item NOT INDEXED WHERE row_id > ? AND is_local = 0"
        " AND (kind IN ('request', 'escalation', 'question') OR kind IN ('note', 'answer')"
        " AND understood AND json_extract(CAST(data AS TEXT), '$.agent') = 'turn') LIMIT 1"
    )
    return db.read_one(query, row_id) is not None


def has_any_task(db: Database) -> bool:
    """Return whether the home has any task, finished or not."""
    return bool(db.read_cached(_ANY_TASK))


def list_expired_leases(db: Database, since_ms: int) -> list[tuple[int, str, int]]:
    """Return the five latest remote task attempts whose lease expired at or after `since_ms`.

    A lease is the time for which another peer may hold a task without renewing it.

    Returns:
        Tuples of the task's row id, the worker's address and the expiry time in milliseconds.
    """
    # The condition on `started_at` lets the query use an index.
    return db.read(
        "SELECT task_row_id, engine, ended_at FROM agent_run"
        " WHERE started_at >= ? AND ended_at >= ? AND state = ?"
        " AND task_row_id IN (SELECT row_id FROM task) ORDER BY row_id DESC LIMIT 5",
        since_ms - 7 * DAY_MS,
        since_ms,
        LEASE_EXPIRED,
    )


def get_busiest_lifecycle(db: Database, state: KeyValueStore, now_ms: int) -> str:
    """Return the most active state among local agent sessions: busy, warm, paused or idle.

    Args:
        db: The home's database, for the sessions that run tasks.
        state: The key-value table, for the interactive session that hooks report on.
        now_ms: The wall-clock time.
    """
    latest_state = (
        "(SELECT state FROM agent_run WHERE task_row_id = task.row_id ORDER BY row_id DESC LIMIT 1)"
    )
    rows = db.read_cached(
        f"SELECT iif({latest_state} = 'warm', 'warm', 'busy') FROM task"
        " WHERE state = 'running' AND assignee IS NULL UNION ALL"
        f" SELECT 'paused' FROM task WHERE state = 'waiting' AND {latest_state} = 'paused'"
    )
    hook_state, _, reported_ms = (state.get(state_keys.AGENT_LIFECYCLE) or "idle 0").partition(" ")
    states = [
        *(str(row[0]) for row in rows),
        hook_state if 0 <= now_ms - int(reported_ms) < _SESSION_TIMEOUT_MS else "idle",
    ]
    return min(states, key=("busy", "warm", "paused", "idle").index)


def has_any_vote(db: Database) -> bool:
    """Return whether any proposal, ballot or vote result is stored, without the vote store."""
    return any(
        db.read_cached(f"SELECT 1 FROM {table} LIMIT 1")
        for table in ("proposal", "ballot", "vote_result")
    )


def summarize_votes(db: Database) -> str:
    """Return a text that changes with the proposals, ballots, results and steward documents."""
    tables = ("proposal", "ballot", "vote_result", "document")
    counts = ", ".join(f"(SELECT count(*) FROM {table})" for table in tables)
    return repr(tuple(db.read(f"SELECT {counts}")[0]))


def list_published_alerts(db: Database) -> list[bytes]:
    """Return the encoded alerts that members have published, last received first."""
    rows = db.read(
        "SELECT data FROM item WHERE kind = 'alert' AND audience = 'all' AND understood"
        " AND state NOT IN ('held', 'dropped', 'cancelled', 'erased') ORDER BY row_id DESC"
    )
    return [row[0] for row in rows]


def count_unacknowledged_messages(db: Database) -> dict[str, int]:
    """Count the outgoing messages without a receipt, as `queued`, `delivered` and `expired`."""
    waiting = _query_count(
        db,
        "SELECT count(*) FROM item WHERE state = 'waiting' AND audience <> 'all'"
        " AND kind <> 'relay'",
    )
    paged: dict[int, int] = dict(
        db.read(
            # CROSS JOIN makes SQLite start from the few open pages.
            "SELECT delivered_at IS NOT NULL, count(*) FROM outgoing_page CROSS JOIN item"
            " ON item.is_local = 1 AND item.epoch = outgoing_page.epoch"
            " AND item.audience = outgoing_page.audience AND item.seq = outgoing_page.seq"
            " WHERE acknowledged_at IS NULL AND outgoing_page.audience <> 'all'"
            " AND item.state = 'paged' AND item.kind <> 'relay' GROUP BY 1"
        )
    )
    expired = _query_count(
        db,
        "SELECT count(*) FROM item WHERE is_local = 1 AND state = 'expired' AND kind <> 'relay'",
    )
    return {
        "queued": waiting + paged.get(0, 0),
        "delivered": paged.get(1, 0),
        "expired": expired,
    }


def get_item_position(db: Database, row_id: int) -> tuple[str, int] | None:
    """Return the (epoch, seq) of the page that contains an item, or None if it has no page.

    The epoch identifies the author's database instance, and `seq` is the page's number.
    """
    row = db.read_one(
        "SELECT coalesce(item.epoch, incoming_stream.epoch), item.seq FROM item"
        " LEFT JOIN incoming_stream ON incoming_stream.row_id = item.stream_row_id"
        " WHERE item.row_id = ?",
        row_id,
    )
    return None if row is None or None in row else (row[0], row[1])


class OpenPagePosition(NamedTuple):
    """The position of a message's page in the queue of unacknowledged pages.

    Attributes:
        rank: The position, starting at 1 for the oldest page.
        in_outbox: Whether the page is in the local outbox, for the recipient to pull.
    """

    rank: int
    in_outbox: bool


def get_open_page_positions(db: Database, audience: str) -> dict[int, OpenPagePosition]:
    """Return the queue position of each unacknowledged message to a recipient, by row id."""
    rows = db.read(
        "SELECT item.row_id, page.rank, page.in_outbox FROM"
        " (SELECT epoch, audience, seq, in_outbox, row_number() OVER (ORDER BY row_id) AS rank"
        " FROM outgoing_page WHERE audience = ? AND acknowledged_at IS NULL) AS page"
        " JOIN item ON item.is_local = 1 AND item.epoch = page.epoch"
        " AND item.audience = page.audience AND item.seq = page.seq",
        audience,
    )
    return {row_id: OpenPagePosition(rank, bool(in_outbox)) for row_id, rank, in_outbox in rows}


def _query_count(db: Database, sql: str) -> int:
    row = db.read_one(sql)
    return 0 if row is None else int(row[0])
