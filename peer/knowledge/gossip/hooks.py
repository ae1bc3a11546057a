"""The place at which a bridge calls extensions."""

from __future__ import annotations

from peer.home.local_peer import LocalPeer


class GossipHooks:
    """An extension's additions to the work of a bridge."""

    def finish_round(self, peer: LocalPeer) -> list[str]:
        """Write further files to the peer's cluster, even during a halt, and return problems."""
        return []
