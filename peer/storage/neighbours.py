"""Neighbours as their newest heartbeats showed them, and since when; and, for people, as they were.

For each six hours of four weeks there is a letter, the worst that was seen; a blank is a time in
which nobody looked. Nothing is decided by these.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from peer.storage.database import ChangeStamp, Database


class Neighbour(NamedTuple):
    """One row; `at` is its own clock, `seen_*` mine when I first saw the newest `seq`."""

    name: str
    digest: bytes
    epoch: str
    seq: int
    tick: int
    at: int
    lifecycle: str
    next_ms: int
    mean_ms: int
    seen_boot: str
    seen_mono: int
    seen_wall: int
    mail: int
    state: str
    work: str = ""


# Not REPLACE, which takes a row out and puts it in again: this writes over it where it stands.
_UPSERT_NEIGHBOUR = (
    f"INSERT INTO neighbour VALUES ({', '.join('?' * len(Neighbour._fields))}) ON CONFLICT (name)"
    f" DO UPDATE SET {', '.join(f'{one} = excluded.{one}' for one in Neighbour._fields[1:])}"
)


SLOT_MS = 6 * 3_600_000
HISTORY_SLOTS = 112
STATE_SYMBOLS = {"alive": "|", "late": ":", "halted": "-", "suspect": "x", "dead": "x"}
_SEVERITY_ORDER = " |:-x"  # of two letters for one slot the later one of these stands
_SYMBOL_CASES = " ".join(
    f"WHEN '{state}' THEN '{letter}'" for state, letter in STATE_SYMBOLS.items()
)
_IS_WORSE = f"instr('{_SEVERITY_ORDER}', excluded.letters) > instr('{_SEVERITY_ORDER}', substr(letters, -1))"
# In a later slot a letter is added; else, also where a clock was set back, the last may get worse.
_UPSERT_HISTORY = f"""
    INSERT INTO beats SELECT name, ?1, CASE state {_SYMBOL_CASES} END AS letter
    FROM neighbour WHERE letter IS NOT NULL
    ON CONFLICT (name) DO UPDATE SET slot = ?1, letters = CASE
        WHEN ?1 > slot THEN substr(
            letters || substr('{" " * HISTORY_SLOTS}', 1, min(?1 - slot - 1, {HISTORY_SLOTS})) || excluded.letters,
            -{HISTORY_SLOTS})
        WHEN {_IS_WORSE} THEN substr(letters, 1, length(letters) - 1) || excluded.letters
        ELSE letters END
    WHERE slot <> ?1 OR {_IS_WORSE}
"""


class NeighbourStore:
    """The tables `neighbour` and `beats`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._stamp: ChangeStamp | None = None
        self._rows: dict[str, Neighbour] = {}
        self._last_recorded: tuple[ChangeStamp | None, int] | None = None

    def all(self) -> dict[str, Neighbour]:
        """Everybody whose heartbeat was ever seen, by name. Not to be changed."""
        stamp = self._db.get_change_stamp("neighbour")
        if self._stamp != stamp:
            rows = self._db.read("SELECT * FROM neighbour")
            self._stamp = stamp
            self._rows = {row[0]: Neighbour(*row) for row in rows}
        return self._rows

    def put(self, neighbours: Sequence[Neighbour]) -> None:
        """Remember new heartbeats."""
        rows = self.all()
        self._db.write_many(
            _UPSERT_NEIGHBOUR, [tuple(row) for row in neighbours]
        )  # those bind faster
        self._update_cache(rows, neighbours)

    def set_states(self, states: Sequence[tuple[str, str]]) -> None:
        """Remember (state, name) where they changed."""
        rows = self.all()
        self._db.write_many("UPDATE neighbour SET state = ? WHERE name = ?", states)
        self._update_cache(rows, [rows[name]._replace(state=state) for state, name in states])

    def record_history(self, now_ms: int) -> None:
        """Remember for people how neighbours are; what is noted already is not written again."""
        rows = self.all()
        slot = now_ms // SLOT_MS
        if self._last_recorded != (self._stamp, slot):
            self._db.write(_UPSERT_HISTORY, slot)
            self._update_cache(rows, ())
            self._last_recorded = (self._stamp, slot)

    def get_history(self, now_ms: int) -> dict[str, str]:
        """Name → `SLOTS` letters, of which the last one is for now."""
        slot = now_ms // SLOT_MS
        return {
            name: (letters + " " * min(max(slot - last, 0), HISTORY_SLOTS))[-HISTORY_SLOTS:].rjust(
                HISTORY_SLOTS
            )
            for name, last, letters in self._db.read("SELECT name, slot, letters FROM beats")
        }

    def _update_cache(self, rows: dict[str, Neighbour], changed: Iterable[Neighbour]) -> None:
        """What was written is what would be read."""
        self._rows = rows | {row.name: row for row in changed}
        self._stamp = self._db.get_change_stamp("neighbour")
