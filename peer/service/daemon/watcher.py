"""Detect new messages and steward documents in the shared folder.

Only well-formed file names count, and only in the peer's inbox, in neighbours' outboxes that hold
mail for it, and in `charter/` and `orders/`. Neighbours' heartbeats and feeds are excluded: every
tick writes them, so peers would wake each other forever. Only an urgent item in a feed counts;
see `peer.service.daemon.alerts`.

A change notification only triggers a directory listing. Notifications can be lost, so the folders
are also listed periodically.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from peer.agents.standby_record import list_spared_agents
from peer.home.local_peer import LocalPeer
from peer.service.daemon.alerts import AlertScanner, FeedTracker
from peer.service.tick.prefetch import prefetch_if_looped_back
from soma_protocol.errors import MissingError, ShareDeniedError, SpecialFileError, WrongShareError
from soma_registry import inbox, layout
from soma_registry.batch import get_batching
from soma_registry.drive.access import prefetch

if TYPE_CHECKING:
    from watchdog.observers.api import ObservedWatch

RunWithWatchdog = Callable[[str, str, Callable[[], None]], None]
NameFilter = Callable[[str], object]  # Returns a true value for a well-formed file name.


class ChangeNotifier(Protocol):
    """Interface for a source of notifications that a watched folder may have changed."""

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """Replace the set of watched folders.

        Args:
            folders: Paths relative to the shared folder. Some may not exist.

        Returns:
            The reason why notifications failed for a folder, or None.
        """

    def close(self) -> None:
        """Stop sending notifications."""


class FolderScanner:
    """Detector of new files in the folders from which a peer receives mail and documents."""

    def __init__(
        self, peer: LocalPeer, tracker: FeedTracker | None = None, *, is_bridge: bool = False
    ) -> None:
        self._peer = peer
        self._alerts = AlertScanner(peer, tracker, is_bridge=is_bridge)
        self._known: dict[str, set[str]] = {}
        self.folders: dict[str, NameFilter] = {}
        self.select_folders()

    def select_folders(self) -> None:
        """Choose the folders to scan, based on which peers' heartbeats announce new messages."""
        own_name = self._peer.name
        neighbours = self._peer.home.neighbours.all().values()
        self.folders = {
            layout.inbox_folder(own_name): layout.parse_inbox_file_name,
            layout.CHARTER: _is_charter_file,
            layout.ORDERS: layout.is_order_file,
        }
        for neighbour in neighbours:
            if neighbour.has_mail:
                self.folders[layout.mail_folder(neighbour.name, own_name)] = _make_page_filter(
                    neighbour.name
                )
        if dead := {neighbour.name for neighbour in neighbours if neighbour.state == "dead"}:
            for agent in list_spared_agents(self._peer):
                if agent.host in dead:  # A message for it makes the takeover due (STANDBY-3).
                    self.folders[layout.inbox_folder(agent.name)] = layout.parse_inbox_file_name

    def prefetch(self) -> None:
        """Start the listings of `has_new_files`, inside a snapshot of a network drive."""
        prefetch(self._peer.raw_share, (f"{folder}/" for folder in self.folders))
        prefetch_if_looped_back(self._peer)

    def has_new_files(self) -> bool:
        """Return whether a file in the selected folders, or a critical alert, is new.

        Raises:
            ShareError: The shared folder is unavailable or was replaced by another folder.
        """
        previous = self._known
        with get_batching(self._peer.share).snapshot(allow_cached=True):
            self.prefetch()
            self._known = {folder: self._list_names(folder) for folder in self.folders}
            has_alert = self._alerts.flag_urgent_feeds()
        return has_alert or any(
            names - previous.get(folder, set()) for folder, names in self._known.items()
        )

    def has_awaited_result(self) -> bool:
        """Return whether a question under way has news, or raise `ShareError` during an outage.

        Feeds send no notifications, so this is polled. It reads them only while the peer waits.
        """
        if not self._alerts.awaits_result:
            return False
        with get_batching(self._peer.share).snapshot(allow_cached=True):
            return self._alerts.flag_urgent_feeds()

    def _list_names(self, folder: str) -> set[str]:
        is_valid_name = self.folders[folder]

        def rank(name: str) -> str | None:
            return name if is_valid_name(name) else None

        try:
            return set(self._peer.share.list_names(folder, inbox.MAX_PAGES_PER_TICK, rank))
        except MissingError:
            self._check_marker()
            return set()
        except ShareDeniedError:
            if layout.is_inbox_folder(folder) and folder != layout.inbox_folder(self._peer.name):
                return set()  # The agent's host may use another account.
            raise
        except SpecialFileError:
            if not layout.is_inbox_folder(folder):
                raise
            return {folder}  # This counts as new, and the tick replaces the obstacle.

    def _check_marker(self) -> None:
        """Raise WrongShareError if the network marker is missing, as in an empty mount point."""
        if not self._peer.share.list_names(
            "", 1, lambda name: name if name == layout.MARKER else None
        ):
            raise WrongShareError(
                "the shared folder contains no network; check that the drive is mounted"
            )


def _is_charter_file(name: str) -> bool:
    is_term = layout.parse_term_file_name(name) is not None
    return is_term or layout.is_document_file(name) or layout.is_ticket_file(name)


def _make_page_filter(author: str) -> NameFilter:
    return lambda name: layout.parse_outbox_file_name(name, author)


class NativeNotifier:
    """Change notifier that uses operating-system events, for drives that report all changes."""

    def __init__(
        self, root: str, on_change: Callable[[], None], run_with_watchdog: RunWithWatchdog
    ) -> None:
        """Start the `watchdog` library's observer thread.

        Args:
            root: The path of the shared folder.
            on_change: Called from the observer thread for every file event.
            run_with_watchdog: Runs an operation that may hang on the drive.

        Raises:
            OSError: The operating system provides no file watches.
        """
        from watchdog.events import FileCreatedEvent, FileMovedEvent, FileSystemEventHandler
        from watchdog.observers import Observer

        class Handler(FileSystemEventHandler):
            def on_any_event(self, event: object) -> None:
                on_change()

        _disable_rename_delay()
        # The library logs harmless errors when its threads stop.
        logging.getLogger("watchdog.observers.inotify").setLevel(logging.CRITICAL)
        self._root = root
        self._run_with_watchdog = run_with_watchdog
        self._handler = Handler()
        self._events: list[Any] = [FileCreatedEvent, FileMovedEvent]
        self._watches: dict[str, tuple[tuple[int, int], ObservedWatch]] = {}
        self._polling_reason: str | None = None
        self._observer = Observer()
        self._observer.daemon = True
        self._observer.start()

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """Watch these folders, including recreated ones, and return the reason for any failure."""
        self._run_with_watchdog("watch", "", lambda: self._sync_watches(folders))
        return self._polling_reason

    def _sync_watches(self, folders: Iterable[str]) -> None:
        wanted = {folder: _get_folder_id(os.path.join(self._root, folder)) for folder in folders}
        for folder, (watched_id, watch) in list(self._watches.items()):
            if wanted.get(folder) != watched_id:
                del self._watches[folder]
                with suppress(KeyError, OSError):
                    self._observer.unschedule(watch)
        self._polling_reason = None
        for folder, folder_id in wanted.items():
            if folder_id is None or folder in self._watches:
                continue
            path = os.path.join(self._root, folder)
            try:
                watch = self._observer.schedule(self._handler, path, event_filter=self._events)
            except FileNotFoundError:  # The folder was just deleted; the next scan retries.
                continue
            except OSError as error:  # Other programs may have exhausted the system's watches.
                self._polling_reason = describe_polling_fallback(error)
            else:
                self._watches[folder] = (folder_id, watch)

    def close(self) -> None:
        """Stop the observer thread."""
        self._observer.stop()


class NullNotifier:
    """Change notifier that never notifies, for drives that have to be polled."""

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """Ignore the folders, because the daemon polls them."""
        return None

    def close(self) -> None:
        """Do nothing, because this notifier holds no resources."""


def describe_polling_fallback(error: OSError) -> str:
    """Return a status text that explains why the daemon polls instead of using change events."""
    return f"polling, because file watches are unavailable ({error.strerror or error})"


def _get_folder_id(path: str) -> tuple[int, int] | None:
    """Return the device and inode of a folder, or None if it does not exist."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _disable_rename_delay() -> None:
    """Turn off the half-second delay with which `watchdog` pairs up rename events.

    Every message arrives by a rename, and either half of the pair is enough to trigger a scan.
    """
    with suppress(ImportError):
        from watchdog.observers.inotify_move_event_grouper import InotifyMoveEventGrouper

        InotifyMoveEventGrouper.delay = 0.0
