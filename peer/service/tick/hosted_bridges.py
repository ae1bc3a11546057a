"""Tick the bridges in a user's home, so that they need no scheduled job or service of their own."""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial

from peer.home import lock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import read_identity
from peer.home.tick_report import TickReport
from peer.knowledge.gossip.link_lifecycle import advance_links
from peer.service.scheduling.demand import update_service_demand
from peer.service.tick.receiving import fetch_presence
from peer.service.tick.runner import announce_next_tick, run_monitored_tick
from peer.trust.governance.home_peers import list_bridge_folders
from soma_protocol.errors import HumanNeededError, ShareError, SomaError


def open_bridge(host: LocalPeer, folder: str) -> LocalPeer:
    """Open a bridge's identity. In its host's cluster, it shares the host's connection."""
    bridge = open_peer(folder, read_identity(folder), clock=host.clock, entropy=host.entropy)
    if bridge.identity.cluster == host.identity.cluster:
        bridge.raw_share = host.raw_share
    bridge.should_continue = host.should_continue
    return bridge


def update_links(host: LocalPeer) -> list[str]:
    """Complete or end a machine's links, and return any problems."""
    try:
        if advance_links(host):
            fetch_presence(host)  # The host shows at once that a bridge has left.
    except ShareError:
        raise
    except SomaError as error:
        return [f"cannot update a link: {error}"]
    return []


def tick_bridges(host: LocalPeer, report: TickReport) -> None:
    """Tick a peer's bridges in its own cluster, each of which ticks its other identity.

    Args:
        host: The peer.
        report: Gets the report of each identity in `linked`, and their errors in `problems`.

    Raises:
        ShareError: The host's shared folder cannot be used.
    """
    report.problems += update_links(host)
    for folder in list_bridge_folders(host):
        if lock.is_held(folder, lock.DAEMON_LOCK):
            continue
        try:
            bridge = open_bridge(host, folder)
            with closing(bridge.home), suppress(HumanNeededError):  # It has left.
                announce_next_tick(bridge)
                bridge_report = run_monitored_tick(bridge)
                health = bridge_report.peers  # The bridge's home is about to be closed.
                bridge_report.health = partial(list, health)
                report.linked |= {folder: bridge_report, **bridge_report.linked}
                known = set(report.problems)  # A halt of the cluster covers both peers.
                report.problems += [text for text in bridge_report.problems if text not in known]
        except ShareError:
            raise
        except SomaError as error:
            report.problems.append(f"a bridge's tick failed: {error}")
    update_service_demand(host)
