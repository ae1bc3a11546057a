"""A cached key-value table for the peer's own state: its epoch, counters and flags.

Counters only increase within an epoch, and are committed before their number is signed.

`state_keys` declares the keys.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, overload

from peer.home.storage import state_keys
from peer.home.storage.database import Database, Store
from peer.home.storage.state_keys import BytesKey, IntKey, Key, KeyFamily, TextKey
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import HomeError

_MAX_CACHED_MISSES = 200  # Beyond this many entries, absent keys are no longer cached.


class KeyValueStore(Store):
    """The table `key_value`. Writes require a transaction."""

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._stamp = db.get_change_stamp("key_value")
        self._values: dict[str, Any] = {}  # None caches an absent key.
        self._suffixes: dict[str, list[str]] = {}  # Cached by prefix.

    @property
    def epoch(self) -> str:
        """The home's current epoch: a random id that changes when it is repaired or restored."""
        epoch = self.get(state_keys.EPOCH)
        if epoch is None:
            raise HomeError(
                "this home's database is incomplete: it has no epoch (the id of its page sequence)",
                "run `peer member repair`",
            )
        return epoch

    @property
    def earlier_epochs(self) -> tuple[str, ...]:
        """The ids of this peer's earlier database instances (ended epochs), oldest first."""
        return tuple((self.get(state_keys.EARLIER_EPOCHS) or "").split())

    @property
    def age_days(self) -> int:
        """The home's age in whole days, which a wrong wall clock does not affect."""
        return self.get(state_keys.AGE_MS) // DAY_MS

    def begin_epoch(
        self, random_bytes: Callable[[int], bytes], earlier: tuple[str, ...] = ()
    ) -> str:
        """Give the database a new instance id (epoch), reset the heartbeat counter, return the id.

        Args:
            random_bytes: Returns the given number of random bytes.
            earlier: Further epochs to declare ended, in addition to the current one.
        """
        ended = [*earlier, *self.earlier_epochs]
        if (current := self.get(state_keys.EPOCH)) is not None:
            ended.append(current)
        epoch = canonical.encode_base32(random_bytes(16))
        self.put(state_keys.EPOCH, epoch)
        self.put(state_keys.EARLIER_EPOCHS, " ".join(dict.fromkeys(ended)))
        self.put(state_keys.HEARTBEAT_SEQ, 0)
        return epoch

    @overload
    def get(self, key: IntKey) -> int: ...
    @overload
    def get(self, key: TextKey) -> str | None: ...
    @overload
    def get(self, key: BytesKey) -> bytes | None: ...
    def get(self, key: Key[Any]) -> object:
        """Return the value of a key, or the default of its type if it is absent."""
        self._invalidate_if_stale()
        value = self._get_cached(key.name)
        return key.default if value is None else key.stored_type(value)

    def has(self, *keys: Key[Any]) -> bool:
        """Return whether any of the keys is stored."""
        self._invalidate_if_stale()
        return any(self._get_cached(key.name) is not None for key in keys)

    def list_suffixes(self, family: KeyFamily[Any]) -> list[str]:
        """Return the sorted suffixes of a family's stored keys. Do not modify the result."""
        self._invalidate_if_stale()
        prefix = family.prefix
        if prefix not in self._suffixes:
            rows = self._db.read(
                "SELECT substr(name, ?) FROM key_value WHERE name >= ? AND name < ? ORDER BY 1",
                len(prefix) + 1,
                prefix,
                prefix + "\x7f",
            )
            self._suffixes[prefix] = [row[0] for row in rows]
        return self._suffixes[prefix]

    def delete(self, key: Key[Any]) -> None:
        """Delete a key if it exists."""
        self.put(key, None)

    def put[T](self, key: Key[T], value: T) -> None:
        """Set a key, or delete it if the value is None. Raise `TypeError` for another type."""
        self._invalidate_if_stale()
        name = key.name
        if value is None:
            self._db.write("DELETE FROM key_value WHERE name = ?", name)
        elif isinstance(value, key.stored_type):
            self._db.write(
                "INSERT INTO key_value VALUES (?, ?)"
                " ON CONFLICT (name) DO UPDATE SET value = excluded.value",
                name,
                value,
            )
        else:
            raise TypeError(f"{name} holds {key.stored_type}, not {type(value)}")
        self._values[name] = value
        self._suffixes.pop(name[: name.find(":") + 1], None)
        self._stamp = self._db.get_change_stamp("key_value")

    def put_all(self, values: Mapping[Key[Any], str | int | bytes | None]) -> None:
        """Set several keys; see `put`."""
        for key, value in values.items():
            self.put(key, value)

    def _get_cached(self, name: str) -> Any:
        if name in self._values:
            return self._values[name]
        row = self._db.read_one("SELECT value FROM key_value WHERE name = ?", name)
        value = None if row is None else row[0]
        if value is not None or len(self._values) < _MAX_CACHED_MISSES:
            self._values[name] = value
        return value

    def _invalidate_if_stale(self) -> None:
        """Clear the cache if another writer or a rollback changed the table."""
        stamp = self._db.get_change_stamp("key_value")
        if stamp != self._stamp:
            self._values.clear()
            self._suffixes.clear()
            self._stamp = stamp
