"""Cheap queries about tasks, for ticks that must not load the stores."""

from __future__ import annotations

from peer.home.storage.database import Database

_ANY_TASK = "SELECT 1 FROM task UNION ALL SELECT 1 FROM task_standby LIMIT 1"


def has_any_task(db: Database) -> bool:
    """Return whether the home has any task, finished or not."""
    return bool(db.read_cached(_ANY_TASK))


def summarize_watched_tasks(db: Database) -> tuple[str, bool]:
    """Return a text that changes when a watched task ends, and whether work awaits a merge."""
    [(stamp, awaits_user)] = db.read(
        "SELECT group_concat(state || json_array_length(pending_commands)"
        " || coalesce(json_extract(code, '$.merged'), '')) FILTER"
        " (WHERE state IN ('done', 'failed', 'cancelled')),"
        " total(state = 'done' AND key_value.name LIKE '% answer' AND value <> 'answered')"
        " FROM key_value CROSS JOIN task ON task.id = substr(key_value.name, 9, 26)"
        " WHERE key_value.name BETWEEN 'watcher:' AND 'watcher;'"
    )
    return stamp or "", bool(awaits_user)


def has_wait_news(db: Database) -> bool:
    """Return whether the wait of a task has a verdict that its scheduler has yet to apply."""
    sql = (
        "SELECT 1 FROM assignment WHERE state NOT IN ('done', 'cancelled') AND requester = ''"
        " AND (state = 'queued' OR watched <> iif(state = 'failed', reason, ''))"
    )
    return db.read_one(sql) is not None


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
