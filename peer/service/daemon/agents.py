"""Tick the agents that a daemon's peer hosts, in the daemon's own process.

An agent is ticked when a file arrives for it, when a peer of this machine has published something,
when a retry or a routine is due, when its turn asks for that, and with each scheduled tick of its
host.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from contextlib import closing, suppress
from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, NamedTuple

from peer.agents.definition.config import Routine
from peer.agents.peers import is_active_agent, open_hosted_agent
from peer.agents.routines.checks import list_due_checks
from peer.agents.routines.store import RoutineStore
from peer.agents.routines.watches import FolderWatches
from peer.agents.runner.launcher import is_tick_needed
from peer.agents.standby_record import list_spared_agents
from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.service.daemon.warm_start import WarmStarter, list_sdk_formats
from peer.service.daemon.watcher import FolderScanner
from peer.service.tick.failures import recording_agent_tick, require_not_stalled
from peer.service.tick.prefetch import prefetch_for_tick
from peer.service.tick.runner import run_monitored_tick
from peer.service.tick.tidying import Tidying
from soma_protocol.errors import HomeError, ShareError, SomaError

if TYPE_CHECKING:
    from peer.agents.connections.mailbox.watches import MailWatch

POLL_INTERVAL_MS = 1_000
RETRY_INTERVAL_MS = 30_000


class _Agent(NamedTuple):
    peer: LocalPeer
    scanner: FolderScanner


def is_tick_requested(peer: LocalPeer) -> bool:
    """Return whether a process has asked for a tick since the peer's last one began."""
    state = peer.home.state
    requested_ms = state.get(state_keys.TICK_REQUESTED_AT)
    return state.get(state_keys.TICK_STARTED_AT) < requested_ms <= peer.clock.wall_ms()


def is_stepping_down(host: LocalPeer) -> bool:
    """Return whether a machine still has an agent that its standby has taken over."""
    if not (spared := list_spared_agents(host)):
        return False
    from peer.agents.standby.step_down import must_step_down  # This takes 60 ms.

    return any(must_step_down(host, member) for member in spared)


class HostedAgents:
    """The open agents of one host, and the reasons to tick them."""

    def __init__(self, host: LocalPeer, wake: Callable[[], None], tidying: Tidying) -> None:
        """Open no agent yet. Another thread calls `wake` when `tick_due` has work."""
        self._host = host
        self._wake = wake
        self._tidying = tidying
        self._mail_watches: dict[tuple[str, Routine], MailWatch] = {}
        self._notified = SimpleQueue[str]()  # The directories of the agents that have new mail.
        self._agents: dict[str, _Agent] = {}  # By identity directory.
        self._due: set[str] = set()
        self._deferred: set[str] = set()  # Another process was ticking these.
        self._retry_at_ms: dict[str, int] = {}  # The last ticks of these have failed.
        self._feed_heads: list[object] = []
        self._watches = FolderWatches()
        self._next_poll_ms = 0
        self._is_poll_requested = False
        self._starters: dict[tuple[str, ...], WarmStarter] = {}  # By their SDKs.

    @property
    def folders(self) -> set[str]:
        """The folders from which the agents receive mail."""
        return {folder for agent in self._agents.values() for folder in agent.scanner.folders}

    def prefetch(self) -> None:
        """Start the listings of `scan` together."""
        for agent in self._agents.values():
            with suppress(HomeError):  # Its tick reports a damaged agent.
                agent.scanner.prefetch()

    def scan(self) -> None:
        """Note the agents for which a file has arrived. Raise `ShareError` during an outage."""
        if self._is_poll_requested:  # The loop limits the rate of its scans.
            self._is_poll_requested = False
            self._next_poll_ms = 0
        self._due.update(
            folder for folder, agent in self._agents.items() if agent.scanner.has_new_files()
        )

    def request_poll(self) -> None:
        """Read the agents' databases after the next scan. Any thread may call this."""
        self._is_poll_requested = True

    def schedule_all(self) -> None:
        """Have `tick_due` tick every agent."""
        self._due.update(self._agents)

    def tick_due(self, snapshot_ms: int | None = None) -> bool:
        """Tick the agents that need it, and return whether there were any.

        Args:
            snapshot_ms: The Unix time at which the snapshot began that the ticks share, if any.

        Raises:
            ShareError: The shared folder cannot be used.
        """
        now_ms = self._host.clock.monotonic_ms()
        if now_ms >= self._next_poll_ms:
            self._next_poll_ms = now_ms + POLL_INTERVAL_MS
            self._poll()
        while not self._notified.empty():
            self._due.add(self._notified.get())
        due = sorted(self._due & self._agents.keys())
        for folder in due:
            with suppress(SomaError):  # Its tick reports a damaged agent.
                prefetch_for_tick(self._agents[folder].peer)
        for folder in due:
            if self._host.should_continue():
                self._tick(folder)
            requested_ms = self._agents[folder].peer.home.state.get(state_keys.TICK_REQUESTED_AT)
            if snapshot_ms and snapshot_ms < requested_ms <= self._host.clock.wall_ms():
                self._due.add(folder)  # The tick may have used reads from before the request.
        return bool(due)

    def _tick(self, folder: str) -> None:
        agent = self._agents[folder]
        agent.peer.next_tick_ms = self._host.next_tick_ms
        with suppress(SomaError):  # Its tick reports a damaged agent.
            self._select_starter(agent.peer)
        with suppress(HomeError):  # The next tick of that peer reports it.
            self._tidying.settle()  # Commands may be waiting for the locks of earlier ticks.
        try:
            with recording_agent_tick(self._host, agent.peer):
                agent.scanner.has_new_files()  # Files that arrive in the tick then count as new.
                if run_monitored_tick(agent.peer, tidying=self._tidying).state == "busy":
                    require_not_stalled(agent.peer)
                    self._deferred.add(folder)
            agent.scanner.select_folders()
            agent.peer.home.db.release_memory()
        except ShareError:
            raise
        except SomaError:  # It is recorded, and one damaged agent must not stop the others.
            self._retry_at_ms[folder] = self._host.clock.monotonic_ms() + RETRY_INTERVAL_MS
        self._due.discard(folder)

    def _poll(self) -> None:
        """Open new agents, close removed ones, and note those for which something is due."""
        self._due |= self._deferred
        self._deferred.clear()
        for folder, retry_at_ms in list(self._retry_at_ms.items()):
            if retry_at_ms <= self._host.clock.monotonic_ms():
                self._due.add(folder)
                del self._retry_at_ms[folder]
        folders = list_agent_folders(self._host.folder)
        for folder, agent in list(self._agents.items()):
            if folder not in folders or agent.peer.is_outdated():
                self._close_agent(folder)
                self._watch_mail({key for key in self._mail_watches if key[0] != folder})
        feed_heads: list[object] = [self._host.home.sent.get_feed_head()] if folders else []
        watchers: list[tuple[str, str]] = []  # A routine's folder, and the agent's directory.
        mail_routines: set[tuple[str, Routine]] = set()
        for folder in folders:
            with suppress(SomaError):  # `peer status` reports a damaged agent.
                peer, scanner = self._agents.get(folder) or self._open(folder)
                if not is_active_agent(peer):
                    self._close_agent(folder)
                    continue
                feed_heads.append(peer.home.sent.get_feed_head())
                routines = peer.home[RoutineStore].list_checked()
                watchers += [(routine.watch, folder) for routine in routines if routine.watch]
                mail_routines.update(
                    (folder, Routine(name=routine.name, mail=routine.mail))
                    for routine in routines
                    if routine.mail
                )
                with peer.home.db.pin_data_version():
                    is_due = is_tick_requested(peer) or is_tick_needed(peer)
                if is_due or scanner.has_awaited_result():
                    self._due.add(folder)
        self._poll_watches(watchers)
        self._watch_mail(mail_routines)
        if feed_heads != self._feed_heads:
            self._feed_heads = feed_heads
            self.schedule_all()

    def _poll_watches(self, watchers: list[tuple[str, str]]) -> None:
        """Note the agents in whose watched folders something has changed."""
        now_ms = self._host.clock.monotonic_ms()
        changed = self._watches.list_changed({watched for watched, _ in watchers}, now_ms)
        for folder in {folder for watched, folder in watchers if watched in changed}:
            with suppress(SomaError):
                if list_due_checks(self._agents[folder].peer):
                    self._due.add(folder)

    def _watch_mail(self, routines: Set[tuple[str, Routine]]) -> None:
        """Watch the mailboxes of exactly some routines, each with its agent's directory."""
        for key in self._mail_watches.keys() - routines:
            self._mail_watches.pop(key).stop()
        for folder, routine in routines - self._mail_watches.keys():
            from peer.agents.connections.mailbox.watches import MailWatch  # This takes 60 ms.

            notify = partial(self._notify, folder)
            self._mail_watches[folder, routine] = MailWatch(
                self._agents[folder].peer, routine, notify
            )

    def _notify(self, folder: str) -> None:
        self._notified.put(folder)
        self._wake()

    def _open(self, folder: str) -> _Agent:
        peer = open_hosted_agent(self._host, folder)
        self._agents[folder] = _Agent(peer, FolderScanner(peer))
        self._due.add(folder)
        return self._agents[folder]

    def _select_starter(self, agent: LocalPeer) -> None:
        """Give an agent the prepared process for its present engines, and end any unused one."""
        if not (self._host.folder and self._host.is_resident):
            return
        api_formats = list_sdk_formats(self._host, agent)
        if api_formats not in self._starters:
            self._starters[api_formats] = WarmStarter(self._host.folder, api_formats)
            self._starters[api_formats].prepare()
        agent.start_warm = self._starters[api_formats].start
        used = [each.peer.start_warm for each in self._agents.values()]
        for key in [key for key, starter in self._starters.items() if starter.start not in used]:
            self._starters.pop(key).close()

    def _close_agent(self, folder: str) -> None:
        agent = self._agents.pop(folder).peer
        with closing(agent.home), suppress(SomaError):  # A failed write is recorded in its home.
            self._tidying.finish(agent)

    def close(self) -> None:
        """Close the agents' databases, end the prepared processes, and stop watching folders."""
        while self._starters:
            self._starters.popitem()[1].close()
        self._watches.close()
        self._watch_mail(set())
        while self._agents:
            self._agents.popitem()[1].peer.home.close()
