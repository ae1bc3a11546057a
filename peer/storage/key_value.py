"""A cached key-value table for the peer's own state: its epoch, counters and flags.

Counters only increase within an epoch, and are committed before their number is signed.

Stored keys whose names do not explain them:

- `lived_ms`: the home's age.
- `beat`, `beat_seq`: the last signed heartbeat and its sequence number.
- `code`: set while the peer still signs with its invitation key.
- `greet`: set while every member is owed a receipt after the start of a new epoch.
- `unsettled`: set until the key files have been updated after a key rotation.
- `moved`: set once the identity has been exported to another machine.
- `free_until`: until when the peer is known not to be halted.
- `retired_day`: the home's age in days at the last daily retention run.
- `over:ADDRESS`: the epochs that another peer has declared ended.
- `returned:ADDRESS`: tracks heartbeats from an epoch that their author had ended.
- `crowded:ADDRESS`: set while that recipient's inbox is congested.
- `stuck:ADDRESS`: the tick since which an attachment has blocked that author's mail.
- `kept:PATH`: a feed page from a lost epoch that stays in the outbox.
- `feed_extra_pages`: the pages that the feed may have for lasting items, beyond its usual limit.
- `feed_full_since`: the day since which the lasting items have exceeded their size limit.
- `departed:ADDRESS`: set once the feed of a member without an active key has been read.
- `gone:HASH`: the day since which an attachment's local file has been missing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from peer.storage.database import Database
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import HomeError

# Followed by a cluster. The value is the bridge that publishes that cluster's roster and the day on
# which it was last read. It is defined here because every tick checks it.
MEMBERS_SOURCE_PREFIX = "members-by:"
# These are followed by a member's short name, and hold parts of its latest heartbeat.
ANNOUNCED_BUNDLE_PREFIX = "summaries_hash:"  # The hash of its bundle of summaries.
VOTING_BUNDLE_PREFIX = "summaries_votes:"  # Set if that bundle is needed for a regional vote.
CONFIRMED_ORDERS_PREFIX = "orders_of:"  # The digests of the orders that it has.
# Followed by a bridge's short name. The value lists the clusters behind it, each as `LINK>CLUSTER`.
ROUTES_PREFIX = "routes_of:"
REGIONAL_VOTES_KEY = "regional_votes"  # Set while the home holds a regional proposal.
ENGINES_CHECKED_KEY = "engines_checked"  # Without it, the next idle tick searches for engines.
# Set from the start of an epoch until all lasting items have been queued for its feed.
RENEW_ALL_KEY = "renew_all"
_MAX_CACHED_MISSES = 200  # Beyond this many entries, absent keys are no longer cached.

# The previous epoch, if it ended only because the peer replaced the key from its invitation.
INVITED_EPOCH_KEY = "invited-epoch"


class KeyValueStore:
    """The table `key_value`. Writes require a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._stamp = db.get_change_stamp("key_value")
        self._values: dict[str, Any] = {}  # None caches an absent key.
        self._suffixes: dict[str, list[str]] = {}  # Cached by prefix.

    @property
    def epoch(self) -> str:
        """The home's current epoch: a random id that changes when it is repaired or restored."""
        epoch = self.get_text("epoch")
        if epoch is None:
            raise HomeError(
                "this home's database is incomplete: it has no epoch (the id of its page sequence)",
                "run `peer member repair`",
            )
        return epoch

    @property
    def task_epoch(self) -> str:
        """The epoch since which the home has lost no task, which is usually the current one."""
        return self.get_text(INVITED_EPOCH_KEY) or self.epoch

    @property
    def earlier_epochs(self) -> tuple[str, ...]:
        """The ids of this peer's earlier database instances (ended epochs), oldest first."""
        return tuple((self.get_text("earlier_epochs") or "").split())

    @property
    def age_days(self) -> int:
        """The home's age in whole days, which a wrong wall clock does not affect."""
        return self.get_int("lived_ms") // DAY_MS

    def begin_epoch(
        self, random_bytes: Callable[[int], bytes], earlier: tuple[str, ...] = ()
    ) -> str:
        """Give the database a new instance id (epoch), reset the heartbeat counter, return the id.

        Args:
            random_bytes: Returns the given number of random bytes.
            earlier: Further epochs to declare ended, in addition to the current one.
        """
        ended = [*earlier, *self.earlier_epochs]
        if (current := self.get_text("epoch")) is not None:
            ended.append(current)
        epoch = canonical.encode_base32(random_bytes(16))
        self.put("epoch", epoch)
        self.put("earlier_epochs", " ".join(dict.fromkeys(ended)))
        self.put("beat_seq", 0)
        self.delete(INVITED_EPOCH_KEY)
        return epoch

    def get_text(self, name: str) -> str | None:
        """Return the value of a key as text, or None if it is absent."""
        value = self._get_value(name)
        return None if value is None else str(value)

    def get_int(self, name: str) -> int:
        """Return the value of a key as an integer, or 0 if it is absent."""
        return int(self._get_value(name) or 0)

    def get_bytes(self, name: str) -> bytes | None:
        """Return the value of a key as bytes, or None if it is absent."""
        value = self._get_value(name)
        return None if value is None else bytes(value)

    def get_many(self, *names: str) -> dict[str, str]:
        """Return the values of those keys that exist, as text."""
        self._invalidate_if_stale()
        values = {name: self._get_cached(name) for name in names}
        return {name: str(value) for name, value in values.items() if value is not None}

    def list_suffixes(self, prefix: str) -> list[str]:
        """Return the sorted remainders of all keys that start with a prefix ending in a colon.

        Do not modify the result.
        """
        self._invalidate_if_stale()
        if prefix not in self._suffixes:
            rows = self._db.read(
                "SELECT substr(name, ?) FROM key_value WHERE name >= ? AND name < ? ORDER BY 1",
                len(prefix) + 1,
                prefix,
                prefix + "\x7f",
            )
            self._suffixes[prefix] = [row[0] for row in rows]
        return self._suffixes[prefix]

    def delete(self, name: str) -> None:
        """Delete a key if it exists."""
        self._invalidate_if_stale()
        self._db.write("DELETE FROM key_value WHERE name = ?", name)
        self._update_cache({name: None})

    def put(self, name: str, value: str | int | bytes) -> None:
        """Set the value of a key."""
        self.put_all({name: value})

    def put_all(self, values: Mapping[str, str | int | bytes]) -> None:
        """Set the values of several keys."""
        self._invalidate_if_stale()
        self._db.write_many(
            "INSERT INTO key_value VALUES (?, ?)"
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
        row = self._db.read_one("SELECT value FROM key_value WHERE name = ?", name)
        value = None if row is None else row[0]
        if value is not None or len(self._values) < _MAX_CACHED_MISSES:
            self._values[name] = value
        return value

    def _update_cache(self, values: Mapping[str, str | int | bytes | None]) -> None:
        self._values.update(values)
        for name in values:
            self._suffixes.pop(name[: name.find(":") + 1], None)
        self._stamp = self._db.get_change_stamp("key_value")

    def _invalidate_if_stale(self) -> None:
        """Clear the cache if another writer or a rollback changed the table."""
        stamp = self._db.get_change_stamp("key_value")
        if stamp != self._stamp:
            self._values.clear()
            self._suffixes.clear()
            self._stamp = stamp
