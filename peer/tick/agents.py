"""Tick the agents that a peer hosts, so that one scheduled job serves all of them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from peer.core import lock
from peer.core.agent_config import is_agent_home, list_agent_folders
from peer.core.local_peer import LocalPeer
from peer.core.tick_report import TickReport
from peer.governance.home_peers import open_hosted_agent
from peer.storage import state_keys
from peer.tick.runner import announce_next_tick, run_monitored_tick
from soma_protocol.errors import ShareError, SomaError


def is_active_agent(peer: LocalPeer) -> bool:
    """Return whether a peer is an agent that has neither left nor moved to another machine."""
    is_gone = peer.home.state.has(state_keys.HAS_LEFT, state_keys.EXPORTED_AT)
    return is_agent_home(peer.home) and not is_gone


def tick_agent(peer: LocalPeer) -> TickReport:
    """Run one tick of an agent, which starts a turn if one is due."""
    announce_next_tick(peer)
    return run_monitored_tick(peer)


def tick_agents(host: LocalPeer, folders: Sequence[str], report: TickReport) -> None:
    """Tick some of a peer's agents, given by their identity directories.

    Their reports are added to `report.linked`, and their errors to `report.problems`.

    Raises:
        ShareError: The shared folder cannot be used.
    """
    for folder in folders:
        try:
            agent = open_hosted_agent(host, folder)
            with closing(agent.home):
                if is_active_agent(agent):
                    agent.next_tick_ms = host.next_tick_ms
                    report.linked[folder] = run_monitored_tick(agent)
        except ShareError:
            raise
        except SomaError as error:
            report.problems.append(f"an agent's tick failed: {error}")


def tick_unattended_agents(host: LocalPeer) -> None:
    """Tick all of a peer's agents, unless its daemon does. Raise `ShareError` during an outage."""
    if not lock.is_held(host.folder, lock.DAEMON_LOCK):
        tick_agents(host, list_agent_folders(host.folder), TickReport(host.name))
