"""The forges' part in the service and in a machine's setup."""

from __future__ import annotations

from collections.abc import Iterable

from peer.coding.forge.schedule import is_poll_due, is_watching
from peer.coding.tasks.heartbeat.cadence import BUSY_TICK_INTERVAL_MS
from peer.home.local_peer import LocalPeer
from peer.service.hooks import ServiceHooks


class ForgeServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    foreign_folders = ("clones",)

    def needs_service(self, peer: LocalPeer) -> bool:
        return is_watching(peer.home.db)

    def find_tick_reason(self, peer: LocalPeer, elapsed_ms: int, ticked_at: int) -> str:
        return "tasks" if elapsed_ms >= BUSY_TICK_INTERVAL_MS and is_poll_due(peer) else ""

    def list_departure_warnings(self, peer: LocalPeer) -> Iterable[str]:
        from peer.coding.forge.views import list_departure_warnings

        return list_departure_warnings(peer)
