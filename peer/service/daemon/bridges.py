"""Tick the bridges of a daemon's peer as soon as either of their clusters has news.

Feeds send no change notifications, so each identity of a bridge is polled. A tick of one identity
forwards in both directions. Trouble in a linked cluster's folder never stops the daemon.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from peer.home import lock
from peer.home.local_peer import LocalPeer, stat_identity_files
from peer.home.shared_folder import DeadlineShare, get_extra_time_ms
from peer.home.storage import state_keys
from peer.home.storage.join_files import is_joining
from peer.service.daemon.agents import is_tick_requested
from peer.service.daemon.alerts import AlertScanner
from peer.service.daemon.watcher import FolderScanner
from peer.service.tick.hosted_bridges import open_bridge, update_links
from peer.service.tick.runner import run_monitored_tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import list_bridge_folders
from soma_protocol.errors import SomaError
from soma_registry.batch import get_batching

POLL_INTERVAL_MS = 2_000
RETRY_MS = 15_000  # After an error, such as an unplugged drive.
MAX_SYNC_MS = 60_000
LINK_UPDATE_INTERVAL_MS = 10_000  # How soon a partner's acceptance or removal is noticed.


class _BridgeEnd:
    """One open identity of a bridge."""

    def __init__(self, host: LocalPeer, folder: str) -> None:
        self.identity_files: list[Any] = stat_identity_files(folder)
        self.peer = open_bridge(host, folder)
        self.is_due = True
        self._share = self.peer.raw_share
        self._has_watchdog = self._share is host.raw_share
        self._scanner = FolderScanner(self.peer, is_bridge=True)

    def sync(self) -> None:
        """Tick the identity if it is due or has news. Raise `SomaError` if that fails."""
        peer = self.peer
        state = peer.home.state
        is_bridge = is_joining(peer.folder) or get_authorization(peer).linked_clusters
        if not is_bridge or state.has(state_keys.HAS_LEFT):
            return
        if not self._has_watchdog:
            timeout_ms = MAX_SYNC_MS + get_extra_time_ms(self._share)
            deadline_ms = peer.clock.monotonic_ms() + timeout_ms
            peer.raw_share = DeadlineShare(self._share, peer.clock, deadline_ms)
        if self._scanner.has_new_files() or self.is_due or is_tick_requested(peer):
            self.is_due = True  # In case the tick fails.
            self.is_due = run_monitored_tick(peer).state == "busy"
            self._scanner.select_folders()


class HostedBridges:
    """The bridges that one daemon runs, which may include its own peer."""

    def __init__(self, host: LocalPeer, release_host: Callable[[], None] = lambda: None) -> None:
        """Open no bridge yet. `release_host` frees the host's tick lock, which a bridge needs."""
        self._host = host
        self._release_host = release_host
        self._host_feeds = AlertScanner(host, is_bridge=True)
        self._ends: dict[str, _BridgeEnd] = {}  # By identity directory.
        self._retry_at_ms: dict[str, int] = {}
        self._next_poll_ms = 0
        self._next_update_ms = 0

    def has_news_for_host(self) -> bool:
        """Return whether the daemon's own peer is a bridge, and its cluster has published."""
        if not get_authorization(self._host).linked_clusters:
            return False
        with get_batching(self._host.share).snapshot(allow_cached=True):
            return self._host_feeds.flag_urgent_feeds()

    def schedule_all(self) -> None:
        """Have `tick_due` tick every identity."""
        for end in self._ends.values():
            end.is_due = True

    def tick_due(self) -> None:
        """Tick the identities that have news, unless they were polled just now."""
        clock = self._host.clock
        started_ms = clock.monotonic_ms()
        if started_ms < self._next_poll_ms:
            return
        if has_bridges := bool(list_bridge_folders(self._host, include_remote=True)):
            self._release_host()
        if has_bridges and started_ms >= self._next_update_ms:
            with suppress(SomaError):  # The host's own tick reports an outage.
                update_links(self._host)
            self._next_update_ms = clock.monotonic_ms() + LINK_UPDATE_INTERVAL_MS
        folders = [
            folder
            for folder in list_bridge_folders(self._host, include_remote=True)
            if not lock.is_held(folder, lock.DAEMON_LOCK)
        ]
        for folder, end in list(self._ends.items()):
            if folder not in folders or stat_identity_files(folder) != end.identity_files:
                self._ends.pop(folder).peer.home.close()
        for folder in folders:
            if self._host.should_continue() and started_ms >= self._retry_at_ms.get(folder, 0):
                self._sync(folder)
        # A flood of pages must leave time for the daemon's own peer and its agents.
        elapsed_ms = clock.monotonic_ms() - started_ms
        self._next_poll_ms = started_ms + max(POLL_INTERVAL_MS, 2 * elapsed_ms)

    def _sync(self, folder: str) -> None:
        try:
            if folder not in self._ends:
                self._ends[folder] = _BridgeEnd(self._host, folder)
            end = self._ends[folder]
            end.peer.next_tick_ms = self._host.next_tick_ms
            end.sync()
        except SomaError:  # `peer network show` shows an outage, and a tick logs its own errors.
            self._retry_at_ms[folder] = self._host.clock.monotonic_ms() + RETRY_MS

    def close(self) -> None:
        """Close the identities' databases."""
        while self._ends:
            self._ends.popitem()[1].peer.home.close()
