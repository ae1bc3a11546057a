"""Read each heartbeat once while a machine ticks several of its peers in a row.

A cache holds only unverified bytes, so each peer still verifies them against its own roster. It is
created for one round of ticks, so no tick sees a heartbeat that was read before its round began.
Like a snapshot (SHARE-22), it is renewed after `SNAPSHOT_LIFETIME_MS`. Errors are never kept.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from soma_protocol import limits
from soma_protocol.errors import ShareError
from soma_registry import layout
from soma_registry.batch import SNAPSHOT_LIFETIME_MS, get_batching
from soma_registry.interface import Share, content_digest


class HeartbeatCache:
    """The heartbeats that one round of ticks has read from one shared folder."""

    def __init__(self, monotonic_ms: Callable[[], int]) -> None:
        self._monotonic_ms = monotonic_ms
        self._renewed_ms = monotonic_ms()
        self._contents: dict[str, bytes] = {}

    def fetch(
        self, share: Share, names: Sequence[str], known: Sequence[bytes | None]
    ) -> list[bytes | ShareError | None]:
        """Read the heartbeats that the cache lacks; see `peer_folder.fetch_heartbeats`."""
        now_ms = self._monotonic_ms()
        # A rate-limited backend reads from a snapshot of its own, whose age would add to this one.
        if now_ms - self._renewed_ms >= SNAPSHOT_LIFETIME_MS or get_batching(share).is_rate_limited:
            self._renewed_ms = now_ms
            self._contents.clear()
        unread = [name for name in names if name not in self._contents]
        paths = [layout.heartbeat_path(name) for name in unread]
        results = dict(zip(unread, share.read_many(paths, limits.document_bytes_max), strict=True))
        self._contents |= {name: data for name, data in results.items() if isinstance(data, bytes)}
        results |= self._contents
        return [
            None if isinstance(data, bytes) and digest and content_digest(data) == digest else data
            for data, digest in zip((results[name] for name in names), known, strict=True)
        ]

    def discard(self, name: str) -> None:
        """Forget a peer's heartbeat, because the peer is about to replace it."""
        self._contents.pop(name, None)
