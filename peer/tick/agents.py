"""Tick the agents that a peer hosts, so that one scheduled job or service serves all of them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

from peer.core import lock
from peer.core.agent_config import list_agent_folders
from peer.core.local_peer import LocalPeer, open_peer
from peer.core.tick_report import TickReport
from peer.storage import state_keys
from peer.storage.paths import read_identity
from peer.tick.runner import announce_next_tick, run_monitored_tick
from soma_protocol.errors import ShareError, SomaError


def tick_agent(peer: LocalPeer) -> TickReport:
    """Run one tick of an agent, which starts a turn if one is due."""
    announce_next_tick(peer)
    return run_monitored_tick(peer)


def iter_agent_ticks(folders: list[str]) -> Iterator[tuple[str, TickReport | SomaError]]:
    """Tick the agents in some identity directories, and yield each one's report or error.

    An agent that has left or moved is skipped. An outage of the shared folder skips the rest.
    """
    for folder in folders:
        try:
            agent = open_peer(folder, read_identity(folder), watchdog=True)
            with closing(agent.home):
                if not agent.home.state.has(state_keys.HAS_LEFT, state_keys.EXPORTED_AT):
                    yield folder, tick_agent(agent)
        except SomaError as error:
            yield folder, error
            if isinstance(error, ShareError):
                return


def tick_hosted_agents(host: LocalPeer) -> None:
    """Tick a peer's agents unless its daemon does. Their errors are only logged."""
    if not lock.is_held(host.folder, lock.DAEMON_LOCK):
        list(iter_agent_ticks(list_agent_folders(host.folder)))


def tick_after_turn(host: LocalPeer, agent_folder: str) -> None:
    """Announce the end of an agent's turn, and start the turns that it has caused or held up."""
    list(iter_agent_ticks([agent_folder]))
    if not lock.is_held(host.folder, lock.DAEMON_LOCK):
        others = [folder for folder in list_agent_folders(host.folder) if folder != agent_folder]
        list(iter_agent_ticks(others))
