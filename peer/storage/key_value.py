"""What an identity knows of itself: epoch, counters, the times of its last tick.

Rules: counters only grow within an epoch, and are committed before their number is signed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from peer.storage.database import Database
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import HomeError

# + cluster: who shows its members; the days when mail came, and I looked. Every tick asks for it.
MEMBERS_SOURCE_PREFIX = "members-by:"
_MAX_CACHED_MISSES = 200  # from here on only what there is, is held, not what there is not


class KeyValueStore:
    """The table `self`: named values. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._stamp = db.get_change_stamp("self")
        self._values: dict[str, Any] = {}  # what was read or written; None: there is none
        self._suffixes: dict[str, list[str]] = {}  # by prefix

    @property
    def epoch(self) -> str:
        """The epoch of this database."""
        epoch = self.get_text("epoch")
        if epoch is None:
            raise HomeError("this home has lost its epoch; run `peer repair`")
        return epoch

    @property
    def earlier_epochs(self) -> tuple[str, ...]:
        """Epochs of this identity that are over, oldest first."""
        return tuple((self.get_text("earlier_epochs") or "").split())

    @property
    def age_days(self) -> int:
        """How many days this home has lived; no wrong clock makes it older."""
        return self.get_int("lived_ms") // DAY_MS

    def begin_epoch(
        self, random_bytes: Callable[[int], bytes], earlier: tuple[str, ...] = ()
    ) -> str:
        """Start an epoch; the current one and `earlier` are over from now on."""
        over = [*earlier, *self.earlier_epochs]
        if (current := self.get_text("epoch")) is not None:
            over.append(current)
        epoch = canonical.encode_base32(random_bytes(16))
        self.put("epoch", epoch)
        self.put("earlier_epochs", " ".join(dict.fromkeys(over)))
        self.put("beat_seq", 0)
        return epoch

    def get_text(self, name: str) -> str | None:
        """A value as text, or None."""
        value = self._get_value(name)
        return None if value is None else str(value)

    def get_int(self, name: str) -> int:
        """A value as a number; 0 where there is none."""
        return int(self._get_value(name) or 0)

    def get_bytes(self, name: str) -> bytes | None:
        """A value as bytes, or None."""
        value = self._get_value(name)
        return None if value is None else bytes(value)

    def get_many(self, *names: str) -> dict[str, str]:
        """Those of these values that there are, as text."""
        self._invalidate_if_stale()
        found = {name: self._get_cached(name) for name in names}
        return {name: str(value) for name, value in found.items() if value is not None}

    def list_suffixes(self, prefix: str) -> list[str]:
        """What follows `prefix`, which ends in a colon, in the names that begin with it, ascending.

        Not to be changed.
        """
        self._invalidate_if_stale()
        if prefix not in self._suffixes:
            rows = self._db.read(
                "SELECT substr(name, ?) FROM self WHERE name >= ? AND name < ? ORDER BY 1",
                *(len(prefix) + 1, prefix, prefix + "\x7f"),
            )
            self._suffixes[prefix] = [row[0] for row in rows]
        return self._suffixes[prefix]

    def delete(self, name: str) -> None:
        """Let go of a value."""
        self._invalidate_if_stale()
        self._db.write("DELETE FROM self WHERE name = ?", name)
        self._update_cache({name: None})

    def put(self, name: str, value: str | int | bytes) -> None:
        """Remember a value."""
        self.put_all({name: value})

    def put_all(self, values: Mapping[str, str | int | bytes]) -> None:
        """Remember values."""
        self._invalidate_if_stale()
        self._db.write_many(
            "INSERT INTO self VALUES (?, ?)"
            " ON CONFLICT (name) DO UPDATE SET value = excluded.value",
            list(values.items()),
        )
        self._update_cache(values)

    def _get_value(self, name: str) -> Any:
        self._invalidate_if_stale()
        return self._get_cached(name)

    def _get_cached(self, name: str) -> Any:
        if name in self._values:
            return self._values[name]
        row = self._db.read_one("SELECT value FROM self WHERE name = ?", name)
        value = None if row is None else row[0]
        if value is not None or len(self._values) < _MAX_CACHED_MISSES:
            self._values[name] = value
        return value

    def _update_cache(self, values: Mapping[str, str | int | bytes | None]) -> None:
        self._values.update(values)
        for name in values:
            self._suffixes.pop(name[: name.find(":") + 1], None)
        self._stamp = self._db.get_change_stamp("self")

    def _invalidate_if_stale(self) -> None:
        """Forget what was read where others, or a rollback, changed it since."""
        stamp = self._db.get_change_stamp("self")
        if stamp != self._stamp:
            self._values.clear()
            self._suffixes.clear()
            self._stamp = stamp
