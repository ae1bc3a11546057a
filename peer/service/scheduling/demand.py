"""Start the service when a scheduled peer needs it, and let it exit afterwards."""

from __future__ import annotations

from contextlib import suppress

from peer.home import marks
from peer.home.agent_facts import list_agent_folders
from peer.home.caller import is_called_by_agent
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import get_home_root
from peer.service.hooks import ServiceHooks
from peer.service.scheduling import service
from peer.trust.governance.admissions import expects_joiners
from peer.trust.governance.home_peers import list_bridge_folders
from peer.trust.governance.squads import list_own_squads
from soma_protocol.errors import SomaError


def update_service_demand(peer: LocalPeer) -> None:
    """Run the service for agents, standbys, bridges, joiners, a short schedule or an extension.

    An agent's command starts nothing, because the service might be confined to its sandbox.
    """
    folder = peer.folder
    if folder is None or not marks.has_mark(folder, marks.SCHEDULED):
        return
    is_needed = not peer.home.state.has(state_keys.HAS_LEFT) and bool(
        expects_joiners(peer)
        or any(hooks.needs_service(peer) for hooks in list_hooks(ServiceHooks))
        or list_agent_folders(folder)
        or peer.home.state.list_suffixes(state_keys.STANDBY)
        or list_bridge_folders(peer, include_remote=True)
        or peer.schedule.compute_max_wait_ms(peer.clock.wall_ms()) < marks.JOB_INTERVAL_MS
    )
    with suppress(OSError, SomaError):  # The job stands in for the service.
        marks.set_mark(folder, marks.NEEDED, is_set=is_needed)
        if is_needed and not is_called_by_agent():
            service.start_service(get_home_root(folder))


def enable_squad_service(peer: LocalPeer) -> None:
    """Let the service always run a member of a squad, since work can come at any time.

    Raises:
        SomaError: The service cannot be started.
    """
    if peer.folder is not None and list_own_squads(peer):
        marks.set_mark(peer.folder, marks.ENABLED)
        service.start_service(get_home_root(peer.folder))
