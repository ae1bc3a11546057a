"""A cache of the NATS records that match a wildcard, which a JetStream consumer keeps current.

Reading the same file in every member's folder then takes a fixed number of requests (SHARE-26):

1. List the matching subjects. This reveals deletions, of which consumers are not told, and a stream
   that was recreated.
2. Ask the stream's leader for the newest matching record.
3. If that lies beyond the cursor, pull the records after the cursor from a consumer.

The cache is used only once it includes that newest record, so it is as fresh as a direct read. A
consumer belongs to one process, and the servers delete it when it is unused. The records are saved
together with the cursor, from which the next process starts its own consumer. Whenever consumers
fail or are forbidden, the caller reads the records one by one.

A stream that was restored from a backup reuses sequence numbers, which goes unnoticed once it has
passed the cursor again. The cache is therefore rebuilt after `MAX_CACHE_AGE_S`.
"""

from __future__ import annotations

import json
import threading
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from hashlib import sha256
from typing import Any, NamedTuple, Protocol

from soma_protocol.errors import ShareError, ShareUnavailableError
from soma_registry.nats_connection import NatsConnection, NatsRequest

MIN_CACHED_SUBJECTS = 8  # Fewer records are cheaper to request one by one.
MAX_CACHED_SUBJECTS = 20_000
MAX_CACHED_BYTES = 32 * 1024 * 1024
MAX_CACHE_AGE_S = 3600
_MAX_RECORD_BYTES = 65_536  # Peers split larger files, so only junk exceeds this.
_MAX_PULL_BYTES = 8 * 1024 * 1024
_MAX_PULLS = 4
_CONSUMER_IDLE_NS = 60 * 10**9  # This outlasts the pause between the ticks of a busy daemon.
_READS_SKIPPED_AFTER_FAILURE = 16  # A failure may cost a timeout, or a line in the server's log.


class CacheStore(Protocol):
    """Local storage that outlives a process. It may lose a value, and never raises."""

    def load(self, key: str) -> bytes:
        """Return the value that was saved under a key, or b"" if there is none."""
        ...

    def save(self, key: str, data: bytes) -> None:
        """Replace the value of a key atomically."""
        ...


class Record(NamedTuple):
    """The latest message on a subject. `kind` is its `Soma` header, if it has one."""

    kind: str | None
    data: bytes

    @property
    def size_bytes(self) -> int:
        """The size of the header's value and the data."""
        return len(self.kind or "") + len(self.data)


def find_wildcard(subjects: Sequence[str]) -> str | None:
    """Return a filter for many subjects that differ in exactly one token, or None for others."""
    rows = [subject.split(".") for subject in subjects]
    if len(rows) < MIN_CACHED_SUBJECTS or len(set(map(len, rows))) != 1:
        return None
    tokens = [column[0] if len(set(column)) == 1 else "*" for column in zip(*rows, strict=True)]
    return ".".join(tokens) if tokens.count("*") == 1 else None


class RecordCache:
    """The latest record of each subject that matches one wildcard. Threads may share it."""

    def __init__(self, connection: NatsConnection, wildcard: str, store: CacheStore | None) -> None:
        self._connection = connection
        self._wildcard = wildcard
        self._store = store
        self._lock = threading.Lock()
        self._stream_created = ""
        self._rebuilt_at_s = 0.0  # By the servers' clocks.
        self._cursor = 0  # The stream sequence number of the last record received.
        self._records: dict[str, Record] = {}
        self._consumer = ""
        self._delivery_count = 0  # From the current consumer.
        self._reads_to_skip = 0
        self._load()

    def fetch(self, subjects: Sequence[str]) -> dict[str, Record | None]:
        """Return the current records by subject, with None where there is no record.

        The caller must request the subjects that the result omits.

        Raises:
            ShareError: The servers cannot be reached.
        """
        with self._lock:
            if self._reads_to_skip:
                self._reads_to_skip -= 1
                return {}
            existing = self._refresh()
            if existing is None:
                return {}
            return {
                subject: self._records.get(subject)
                for subject in subjects
                if subject in self._records or subject not in existing
            }

    def probe_consumer(self) -> None:
        """Create a consumer and pull from it once; raise ShareError if either fails."""
        with self._lock:
            self._create_consumer()
            self._pull(self._cursor)

    def _refresh(self) -> set[str] | None:
        """Update the records; return the existing subjects, or None if the cache is unusable."""
        info, newest = self._connection.request_all(
            [
                self._build_request("STREAM.INFO", subjects_filter=self._wildcard),
                self._build_request("STREAM.MSG.GET", last_by_subj=self._wildcard),
            ]
        )
        # A consumer would replay all old versions in a stream that keeps them.
        if "error" in info or info["config"]["max_msgs_per_subject"] != 1:
            return None
        existing = set(info["state"].get("subjects") or ())
        if not existing:
            self._records = {}
            return existing
        if "error" in newest or len(existing) > MAX_CACHED_SUBJECTS:
            return None
        try:
            now_s = datetime.fromisoformat(info["state"]["last_ts"]).timestamp()
        except ValueError:
            return None
        is_expired = abs(now_s - self._rebuilt_at_s) > MAX_CACHE_AGE_S
        if is_expired or not self._has_same_history(info, newest["message"]):
            self._reset(info["created"])
            self._rebuilt_at_s = now_s
        self._records = {name: self._records[name] for name in existing & self._records.keys()}
        newest_seq = newest["message"]["seq"]
        return existing if newest_seq <= self._cursor or self._catch_up(newest_seq) else None

    def _has_same_history(self, info: dict[str, Any], newest: dict[str, Any]) -> bool:
        """Return False if the stream was evidently recreated, or restored from a backup."""
        if info["created"] != self._stream_created or info["state"]["last_seq"] < self._cursor:
            return False
        if newest["seq"] > self._cursor:
            return True
        record = self._records.get(newest["subject"])
        return record is None or b64encode(record.data).decode() == newest.get("data", "")

    def _reset(self, stream_created: str) -> None:
        self._stream_created = stream_created
        self._cursor = 0
        self._records = {}
        self._consumer = ""

    def _catch_up(self, newest_seq: int) -> bool:
        """Receive the records up to a sequence number, and return whether that succeeded."""
        with suppress(ShareError):  # The consumer may have expired, or died with its server.
            if self._consumer and self._pull(newest_seq):
                return True
        try:
            self._create_consumer()
            is_current = self._pull(newest_seq)
        except ShareError:
            self._consumer = ""
            self._reads_to_skip = _READS_SKIPPED_AFTER_FAILURE
            return False
        # Any earlier state is a valid start, so a busy daemon need not save after every pull.
        self._save()
        return is_current

    def _create_consumer(self) -> None:
        config = {
            "filter_subject": self._wildcard,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": self._cursor + 1,
            "ack_policy": "none",
            "inactive_threshold": _CONSUMER_IDLE_NS,
            "mem_storage": True,
            "num_replicas": 1,
        }
        response = self._connection.request_once(
            self._build_request(
                "CONSUMER.CREATE", stream_name=self._connection.stream, config=config
            )
        )
        name = response.get("name")
        if not (isinstance(name, str) and name.replace("-", "").replace("_", "").isalnum()):
            reason = response.get("error", {}).get("description", "no reason given")
            raise ShareUnavailableError(f"the NATS server refused to create a consumer ({reason})")
        self._consumer = name
        self._delivery_count = 0

    def _pull(self, newest_seq: int) -> bool:
        """Apply the consumer's pending records, and return whether they reach `newest_seq`."""
        for _ in range(_MAX_PULLS):
            deliveries, is_drained = self._connection.pull(
                self._consumer, MAX_CACHED_SUBJECTS, _MAX_PULL_BYTES
            )
            for delivery in deliveries:
                if delivery.consumer_seq != self._delivery_count + 1:
                    return False  # A record was lost, and the cursor must not pass it.
                self._delivery_count += 1
                self._cursor = delivery.stream_seq
                record = Record(delivery.kind, delivery.data)
                if record.size_bytes <= _MAX_RECORD_BYTES:
                    self._records[delivery.subject] = record
                else:
                    self._records.pop(delivery.subject, None)
            if sum(record.size_bytes for record in self._records.values()) > MAX_CACHED_BYTES:
                self._reset("")
                raise ShareError("the records are too large to cache")
            if is_drained and self._cursor >= newest_seq:
                return True
        return False

    def _build_request(self, operation: str, **arguments: object) -> NatsRequest:
        subject = f"$JS.API.{operation}.{self._connection.stream}"
        return NatsRequest(subject, json.dumps(arguments).encode())

    def _load(self) -> None:
        if self._store is None:
            return
        checksum, _, data = self._store.load(self._wildcard).partition(b"\n")
        if checksum != sha256(data).hexdigest().encode():
            return  # A missing or damaged cache is rebuilt.
        with suppress(ValueError, TypeError):  # Another version may have saved it.
            created, rebuilt_at_s, cursor, rows = json.loads(data)
            self._rebuilt_at_s = float(rebuilt_at_s)
            self._records = {name: Record(kind, b64decode(text)) for name, kind, text in rows}
            self._cursor = int(cursor)
            self._stream_created = created

    def _save(self) -> None:
        if self._store is None:
            return
        rows = [
            (subject, record.kind, b64encode(record.data).decode())
            for subject, record in self._records.items()
        ]
        data = json.dumps([self._stream_created, self._rebuilt_at_s, self._cursor, rows]).encode()
        self._store.save(self._wildcard, sha256(data).hexdigest().encode() + b"\n" + data)
