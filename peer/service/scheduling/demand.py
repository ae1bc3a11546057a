"""Start a service that runs only on demand when it is needed, and let it exit afterwards."""

from __future__ import annotations

from peer.kernel.base.agent_config import list_agent_folders
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.extension_points import list_hooks
from peer.kernel.storage import state_keys
from peer.service.hooks import ServiceHooks
from peer.service.scheduling.service import is_service_on_demand, set_service_demand
from peer.trust.governance.admissions import expects_joiners
from peer.trust.governance.home_peers import list_bridge_folders


def update_service_demand(peer: LocalPeer) -> None:
    """Run an on-demand service for agents, bridges, peers that join, or an extension."""
    if peer.folder is not None and is_service_on_demand(peer.folder):
        is_needed = not peer.home.state.has(state_keys.HAS_LEFT) and bool(
            expects_joiners(peer)
            or any(hooks.needs_service(peer) for hooks in list_hooks(ServiceHooks))
            or list_agent_folders(peer.folder)
            or list_bridge_folders(peer, include_remote=True)
        )
        set_service_demand(peer.folder, is_needed=is_needed)
