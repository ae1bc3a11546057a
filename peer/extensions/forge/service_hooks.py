"""The forges' part in the service and in a machine's setup."""

from __future__ import annotations

from peer.extensions.forge.schedule import is_watching
from peer.kernel.base.local_peer import LocalPeer
from peer.service.hooks import ServiceHooks


class ForgeServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def needs_service(self, peer: LocalPeer) -> bool:
        return is_watching(peer.home.db)
