"""The ticks that a turn's or a check's process runs, so that no answer waits for the scheduler.

The tick lies above this package. Whichever tick starts such a process therefore names a module with
the functions of `Ticker` on its command line. A process that was given none leaves its results to
the service or to the next scheduled tick.
"""

from __future__ import annotations

from importlib import import_module
from typing import Protocol, cast

from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.processes.wakeups import wake_listeners
from peer.home.storage import state_keys


class Ticker(Protocol):
    """The functions of that module. Each raises `SomaError` if its tick fails."""

    def tick_agent(self, peer: LocalPeer) -> object:
        """Run one tick of an agent, which starts a turn if one is due."""

    def tick_unattended_agents(self, host: LocalPeer) -> None:
        """Tick a peer's agents that have work, unless its service does."""


def delegate_tick(peer: LocalPeer) -> bool:
    """Ask the service to tick an agent at once, and return False if it does not run.

    The service has loaded the tick already, and starts a turn from its prepared process.
    """
    if not lock.is_held(find_host_folder(peer.folder), lock.DAEMON_LOCK):
        return False
    with peer.home.transaction(durable=False):
        peer.home.state.put(state_keys.TICK_REQUESTED_AT, peer.clock.wall_ms())
    wake_listeners(peer.folder)
    return True


def load_ticker(module: str) -> Ticker:
    """Import a ticker. That is costly, so a turn does it only after its runner has started."""
    return cast(Ticker, import_module(module))
