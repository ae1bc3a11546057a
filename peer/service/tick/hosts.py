"""Tick a peer together with the agents and bridges that it hosts, outside the service."""

from __future__ import annotations

from peer.bus.health.self_checks import enable_builtin_checks
from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.service.tick.failures import confirm_tick, report_stalled_tick
from peer.service.tick.recorder import recording_hang
from peer.service.tick.runner import announce_next_tick, run_monitored_tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import list_link_folder_peers
from soma_protocol.errors import ShareUnavailableError


def tick_peer(peer: LocalPeer) -> TickReport:
    """Run a monitored tick of a peer, and tick its agents and bridges.

    Raises:
        ShareError: The shared folder cannot be used, and is not on a removable drive.
    """
    enable_builtin_checks(peer)
    announce_next_tick(peer)
    report_stalled_tick(peer)
    with recording_hang(peer):
        report = _tick_machine(peer)
    if report.state not in ("busy", "paused", "outage"):
        confirm_tick(peer)
    return report


def _tick_machine(peer: LocalPeer) -> TickReport:
    try:
        # A standby may get an agent in this tick.
        if list_agent_folders(peer.folder) or peer.home.state.list_suffixes(state_keys.STANDBY):
            from peer.service.tick.agents import tick_with_agents

            report = tick_with_agents(peer)
        else:
            report = run_monitored_tick(peer)
        roster = get_authorization(peer).roster
        if roster and (roster.linked or list_link_folder_peers(peer)):
            from peer.service.tick.hosted_bridges import tick_bridges

            tick_bridges(peer, report)
    except ShareUnavailableError:
        if not peer.identity.is_removable:
            raise
        return TickReport(peer.name, state="outage")
    return report
