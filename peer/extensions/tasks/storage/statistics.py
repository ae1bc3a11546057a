"""Cheap queries about tasks, for ticks that must not load the stores."""

from __future__ import annotations

from typing import Final

from peer.kernel.storage.database import Database
from soma_protocol import DAY_MS

_ANY_TASK = "SELECT 1 FROM task UNION ALL SELECT 1 FROM task_standby LIMIT 1"
# The reason code in `agent_run.state` for a remote attempt whose worker stopped renewing its lease.
LEASE_EXPIRED: Final = "lease-expired"


def has_any_task(db: Database) -> bool:
    """Return whether the home has any task, finished or not."""
    return bool(db.read_cached(_ANY_TASK))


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
