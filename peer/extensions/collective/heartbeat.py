"""The section of a heartbeat in which a bridge announces its bundle of summaries."""

from __future__ import annotations

from typing import Any

from peer.bus.delivery.heartbeat_sections import (
    HeartbeatSection,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.neighbours import Neighbour
from soma_protocol.peer_documents import Heartbeat
from soma_protocol.records import record
from soma_protocol.wire import Hash


@record(kw_only=True)
class BundleHead:
    """A heartbeat's reference, by its SHA-256 hash, to the file of summaries of its author."""

    hash: Hash


@record(kw_only=True)
class SummariesField:
    """The field of a heartbeat with the summaries that its author publishes as a bridge."""

    summaries: BundleHead | None = None


class SummariesSection(HeartbeatSection[BundleHead]):
    """The section `summaries`."""

    wire_type = SummariesField

    def build(self, peer: LocalPeer) -> BundleHead | None:
        """Return the reference to the bundle that was last written, if any."""
        digest = peer.home.state.get(state_keys.ANNOUNCED_BUNDLE_HASH[peer.name])
        if digest is None:
            return None
        return BundleHead(hash=digest)

    def is_urgent_change(self, peer: LocalPeer, last: Any, current: Any) -> bool:
        """Treat every change as urgent, because other peers wait for it."""
        return True

    def store(
        self,
        peer: LocalPeer,
        value: BundleHead | None,
        heartbeat: Heartbeat,
        previous: Neighbour | None,
    ) -> None:
        """Record the bundle that a bridge announces."""
        if value is None:
            return
        state = peer.home.state
        name = peer.short_name(heartbeat.author)
        if value.hash != state.get(state_keys.ANNOUNCED_BUNDLE_HASH[name]):
            state.put(state_keys.ANNOUNCED_BUNDLE_HASH[name], value.hash)
