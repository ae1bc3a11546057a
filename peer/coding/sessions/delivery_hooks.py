"""Tell delivery about the state of the open sessions, and whether it is private."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.bus.delivery.hooks import DeliveryHooks, Disclosure
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.state_keys import AGENT_LIFECYCLE

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

_TIMEOUT_MS = 15 * 60_000  # No hook reports that a window was closed.


class SessionDeliveryHooks(DeliveryHooks):
    """The influence of sessions on heartbeats and receipts."""

    def get_lifecycle(self, peer: LocalPeer) -> str:
        report = peer.home.state.get(AGENT_LIFECYCLE) or "idle 0"
        state, _, reported_ms = report.partition(" ")
        return state if 0 <= peer.clock.wall_ms() - int(reported_ms) < _TIMEOUT_MS else "idle"

    def withholds(self, peer: LocalPeer, subject: Disclosure) -> bool:
        return subject == "progress" and peer.settings[SESSIONS].publish != "yes"
