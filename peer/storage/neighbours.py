"""Neighbours as their newest heartbeats showed them, and since when; and, for people, as they were.

For each six hours of four weeks there is a letter, the worst that was seen; a blank is a time in
which nobody looked. Nothing is decided by these.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from peer.storage.database import Database, Stamp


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


_PUT = f"INSERT OR REPLACE INTO neighbour VALUES ({', '.join('?' * len(Neighbour._fields))})"


SLOT_MS, SLOTS = 6 * 3_600_000, 112
LETTERS = {"alive": "|", "late": ":", "halted": "-", "suspect": "x", "dead": "x"}
_RANK = " |:-x"  # of two letters for one slot the later one of these stands


class Neighbours:
    """The tables `neighbour` and `beats`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._stamp: Stamp | None = None
        self._rows: dict[str, Neighbour] = {}
        self._noted: tuple[Stamp, int, Mapping[str, str]] | None = None

    def all(self) -> dict[str, Neighbour]:
        """Everybody whose heartbeat was ever seen, by name. Not to be changed."""
        stamp = self._db.stamp("neighbour")
        if self._stamp != stamp:
            rows = self._db.read("SELECT * FROM neighbour")
            self._stamp, self._rows = stamp, {row[0]: Neighbour(*row) for row in rows}
        return self._rows

    def put(self, neighbours: Sequence[Neighbour]) -> None:
        """Remember new heartbeats."""
        rows = self.all()
        self._db.write_many(_PUT, [tuple(row) for row in neighbours])  # those bind faster
        self._hold(rows, neighbours)

    def judge(self, states: Sequence[tuple[str, str]]) -> None:
        """Remember (state, name) where they changed."""
        rows = self.all()
        self._db.write_many("UPDATE neighbour SET state = ? WHERE name = ?", states)
        self._hold(rows, [rows[name]._replace(state=state) for state, name in states])

    def note(self, states: Mapping[str, str], now: int) -> None:
        """Remember for people how neighbours are; what is noted already is not written again."""
        slot = now // SLOT_MS
        if self._noted == (self._db.stamp("beats"), slot, states):
            return
        known, changed = self._letters(), []
        for name, state in states.items():
            if (letter := LETTERS.get(state)) is None:
                continue
            last, letters = known.get(name, (slot, ""))
            grown = _with(letters, letter, slot - last)
            if (slot, grown) != (last, letters):
                changed.append((name, slot, grown))
        self._db.write_many("INSERT OR REPLACE INTO beats VALUES (?, ?, ?)", changed)
        self._noted = (self._db.stamp("beats"), slot, dict(states))

    def beats(self, now: int) -> dict[str, str]:
        """Name → `SLOTS` letters, of which the last one is for now."""
        slot = now // SLOT_MS
        return {
            name: (letters + " " * min(max(slot - last, 0), SLOTS))[-SLOTS:].rjust(SLOTS)
            for name, (last, letters) in self._letters().items()
        }

    def _letters(self) -> dict[str, tuple[int, str]]:
        rows = self._db.read("SELECT name, slot, letters FROM beats")
        return {name: (slot, letters) for name, slot, letters in rows}

    def _hold(self, rows: dict[str, Neighbour], changed: Iterable[Neighbour]) -> None:
        """What was written is what would be read."""
        self._rows = rows | {row.name: row for row in changed}
        self._stamp = self._db.stamp("neighbour")


def _with(letters: str, letter: str, passed: int) -> str:
    """The letters after one more look, so many slots later; where a clock was set back, none."""
    if passed > 0 or not letters:
        return (letters + " " * min(passed - 1, SLOTS) + letter)[-SLOTS:]
    return letters[:-1] + max(letters[-1], letter, key=_RANK.index)
