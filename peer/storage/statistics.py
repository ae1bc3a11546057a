"""Counting what a home holds, without reading it: for metrics and for one screen.

Totals are counters of ticks in the table `self`; they never go back while the home lives.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from peer.storage.database import Database
from peer.storage.key_value import KeyValueStore
from soma_protocol import DAY_MS

_COUNTER_PREFIX = "total:"
_ANY_TASK = "SELECT 1 FROM task LIMIT 1"
LEASE_EXPIRED_MARKER = "was not heard of"  # why a task was taken from its peer
SESSION_KEY = "session"  # in a home's state: what the last hook said, and when
_SESSION_TIMEOUT_MS = 15 * 60_000  # no hook tells that a window was closed


def has_unfinished_tasks(db: Database) -> bool:
    """Whether a task is not over: most ticks need to know no more of tasks."""
    if db.read_one(_ANY_TASK) is None:  # compiling the next question costs more than its answer
        return False
    states = ("open", "running", "waiting", "scheduled")
    one = " UNION ALL ".join(f"SELECT 1 FROM task WHERE state = '{state}'" for state in states)
    return db.read_one(f"{one} LIMIT 1") is not None


def has_any_task(db: Database) -> bool:
    """Whether any task is here, over or not."""
    return bool(db.read_cached(_ANY_TASK))


def list_expired_leases(db: Database, since_ms: int) -> list[tuple[int, str, int]]:
    """(number, who, when) of tasks that were taken from somebody silent since then."""
    return db.read(
        "SELECT task, engine, ended FROM session WHERE began >= ? AND ended >= ?"
        " AND instr(why, ?) AND task IN (SELECT n FROM task) ORDER BY n DESC LIMIT 5",
        *(since_ms - 7 * DAY_MS, since_ms, LEASE_EXPIRED_MARKER),  # `began` has an index
    )


def get_busiest_lifecycle(db: Database, state: KeyValueStore, now_ms: int) -> str:
    """That of the busiest session here: of tasks, or one that a person opened and hooks tell of."""
    last = "(SELECT state FROM session WHERE session.task = task.n ORDER BY n DESC LIMIT 1)"
    rows = db.read_cached(
        f"SELECT iif({last} = 'warm', 'warm', 'busy') FROM task"
        " WHERE state = 'running' AND worker IS NULL UNION ALL"
        f" SELECT 'paused' FROM task WHERE state = 'waiting' AND {last} = 'paused'"
    )
    word, _, at = (state.get_text(SESSION_KEY) or "idle 0").partition(" ")
    found = [
        *(str(row[0]) for row in rows),
        word if 0 <= now_ms - int(at) < _SESSION_TIMEOUT_MS else "idle",
    ]
    return min(found, key=("busy", "warm", "paused", "idle").index)


def has_any_vote(db: Database) -> bool:
    """Whether anything was ever voted or agreed on: most ticks need to know no more of votes."""
    return any(
        db.read_cached(f"SELECT 1 FROM {table} LIMIT 1") for table in ("ballot", "certificate")
    )


def count_unacknowledged_messages(db: Database) -> dict[str, int]:
    """My messages that no receipt covers: how many are `queued`, `delivered` and `expired`."""
    waiting = _query_count(
        db,
        "SELECT count(*) FROM item WHERE state = 'waiting' AND audience <> 'all'"
        " AND kind <> 'relay'",
    )
    paged: dict[int, int] = dict(
        db.read(
            # CROSS: from the few open pages to their items, never the other way about.
            "SELECT placed_at IS NOT NULL, count(*) FROM own_page CROSS JOIN item"
            " ON item.mine = 1 AND item.epoch = own_page.epoch"
            " AND item.audience = own_page.audience AND item.seq = own_page.seq"
            " WHERE covered_at IS NULL AND own_page.audience <> 'all'"
            " AND item.state = 'paged' AND item.kind <> 'relay' GROUP BY 1"
        )
    )
    expired = _query_count(
        db,
        "SELECT count(*) FROM item WHERE mine = 1 AND state = 'expired' AND kind <> 'relay'",
    )
    return {
        "queued": waiting + paged.get(0, 0),
        "delivered": paged.get(1, 0),
        "expired": expired,
    }


def get_item_position(db: Database, row_id: int) -> tuple[str, int] | None:
    """(epoch, seq) of the page in which the item of a row stands; None while it is in none."""
    row = db.read_one(
        "SELECT coalesce(item.epoch, stream.epoch), item.seq FROM item"
        " LEFT JOIN stream ON stream.n = item.stream WHERE item.n = ?",
        row_id,
    )
    return None if row is None or None in row else (row[0], row[1])


class OpenPagePosition(NamedTuple):
    """Where the page of a message stands among those that no receipt covers; `rank` from 1."""

    rank: int
    pulled: bool


def get_open_page_positions(db: Database, audience: str) -> dict[int, OpenPagePosition]:
    """The rows of messages to somebody that stand in pages no receipt covers."""
    rows = db.read(
        "SELECT item.n, page.rank, page.pulled FROM"
        " (SELECT epoch, audience, seq, pulled, row_number() OVER (ORDER BY n) AS rank"
        " FROM own_page WHERE audience = ? AND covered_at IS NULL) AS page"
        " JOIN item ON item.mine = 1 AND item.epoch = page.epoch"
        " AND item.audience = page.audience AND item.seq = page.seq",
        audience,
    )
    return {n: OpenPagePosition(rank, bool(pulled)) for n, rank, pulled in rows}


def count_built_pages(db: Database) -> dict[str, int]:
    """How many pages I ever formed: of `messages` and of the `feed`."""
    rows = db.read("SELECT audience = 'all', sum(seq) FROM own_stream GROUP BY 1")
    pages: dict[int, int] = dict(rows)
    return {"messages": pages.get(0, 0), "feed": pages.get(1, 0)}


def count_unprocessed_items(db: Database) -> int:
    """How many received items are journalled and not processed."""
    return _query_count(db, "SELECT count(*) FROM item WHERE state = 'new'")


def increment_counters(state: KeyValueStore, increments: Mapping[str, int]) -> None:
    """Let counters grow; inside a transaction."""
    state.put_all(
        {
            _COUNTER_PREFIX + name: get_counter(state, name) + by
            for name, by in increments.items()
            if by
        }
    )


def get_counter(state: KeyValueStore, name: str) -> int:
    """What a counter has come to; 0 before its first tick."""
    return state.get_int(_COUNTER_PREFIX + name)


def _query_count(db: Database, sql: str) -> int:
    row = db.read_one(sql)
    return 0 if row is None else int(row[0])
