"""A round of ticks reads each heartbeat once, and never keeps one for long."""

from __future__ import annotations

from typing import Any

import pytest

from soma_protocol.errors import MissingError
from soma_registry import peer_folder
from soma_registry.batch import SNAPSHOT_LIFETIME_MS, NoBatching
from soma_registry.heartbeat_cache import HeartbeatCache
from soma_registry.interface import content_digest
from soma_registry.memory import MemoryShare


def fetch(share: MemoryShare, cache: HeartbeatCache, known: bytes | None = None) -> Any:
    return peer_folder.fetch_heartbeats(share, ["core"], [known], cache)[0]


def test_cached_heartbeat_is_compared_with_each_readers_own_digest(share: MemoryShare) -> None:
    cache = HeartbeatCache(lambda: 0)
    peer_folder.write_heartbeat(share, "core", b"new")
    assert fetch(share, cache, content_digest(b"new")) is None
    assert fetch(share, cache, content_digest(b"old")) == b"new"


def test_heartbeat_is_read_again_once_the_cache_has_expired(share: MemoryShare) -> None:
    now_ms = 0
    cache = HeartbeatCache(lambda: now_ms)
    peer_folder.write_heartbeat(share, "core", b"old")
    fetch(share, cache)
    peer_folder.write_heartbeat(share, "core", b"new")
    now_ms = SNAPSHOT_LIFETIME_MS - 1
    assert fetch(share, cache) == b"old"
    now_ms += 1
    assert fetch(share, cache) == b"new"


def test_failed_read_is_not_cached(share: MemoryShare) -> None:
    cache = HeartbeatCache(lambda: 0)
    assert isinstance(fetch(share, cache), MissingError)
    peer_folder.write_heartbeat(share, "core", b"new")
    assert fetch(share, cache) == b"new"


def test_backend_with_its_own_snapshots_is_read_every_time(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NoBatching, "is_rate_limited", True)
    cache = HeartbeatCache(lambda: 0)
    for data in (b"old", b"new"):
        peer_folder.write_heartbeat(share, "core", data)
        assert fetch(share, cache) == data
