"""New names in the shared folder that should wake a peer: messages, and what stewards sign.

Rules: only names of the exact form count, and only in folders where they are news for a peer: its
inbox, the outboxes of neighbours that keep mail for it, `charter/` and `orders/`. Heartbeats and
feeds of neighbours are none: each tick writes one, and everybody would wake everybody for ever.
Whatever the system tells is a hint, after which the folders are listed; so is its silence.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from peer.core.context import Context
from soma_protocol.errors import MissingError, WrongShareError
from soma_registry import inbox, layout

if TYPE_CHECKING:
    from watchdog.observers.api import ObservedWatch

RunWithWatchdog = Callable[[str, str, Callable[[], None]], None]
NameFilter = Callable[[str], object]  # whether a name is of the form: None, or False, is "no"


class ChangeNotifier(Protocol):
    """Who tells when something may have changed."""

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """From now on these folders of the shared folder; some may not exist.

        Returns why nobody tells of all of them, where somebody should.
        """

    def close(self) -> None:
        """No more hints."""


class FolderScanner:
    """What a peer has seen of the names that matter to it."""

    def __init__(self, peer: Context) -> None:
        self._peer = peer
        self._known: dict[str, set[str]] = {}
        self.folders: dict[str, NameFilter] = {}
        self.select_folders()

    def select_folders(self) -> None:
        """Which folders matter, by what the newest heartbeats say."""
        me = self._peer.name
        rows = self._peer.home.neighbours.all().values()
        self.folders = {
            layout.inbox_folder(me): layout.parse_inbox_file_name,
            layout.CHARTER: layout.is_document_file,
            layout.ORDERS: layout.is_order_file,
        }
        for row in rows:
            if row.mail:
                self.folders[layout.mail_folder(row.name, me)] = _make_page_filter(row.name)

    def has_new_files(self) -> bool:
        """Whether there are names that were not there at the last look.

        ShareError where the shared folder cannot be used, or another folder stands at its place.
        """
        known = self._known
        self._known = {folder: self._list_names(folder) for folder in self.folders}
        return any(names - known.get(folder, set()) for folder, names in self._known.items())

    def _list_names(self, folder: str) -> set[str]:
        form = self.folders[folder]

        def rank(name: str) -> str | None:
            return name if form(name) else None

        try:
            return set(self._peer.share.list_names(folder, inbox.MAX_PAGES_PER_TICK, rank))
        except MissingError:
            self._check_marker()
            return set()

    def _check_marker(self) -> None:
        """An empty mount point lacks more than a folder."""
        if not self._peer.share.list_names(
            "", 1, lambda name: name if name == layout.MARKER else None
        ):
            raise WrongShareError(
                "there is no network in the shared folder (an empty mount point?)"
            )


def _make_page_filter(author: str) -> NameFilter:
    return lambda name: layout.parse_outbox_file_name(name, author)


class NativeNotifier:
    """The system's own word, by watchdog, for drives where it hears of everybody's changes."""

    def __init__(
        self, root: str, on_change: Callable[[], None], run_with_watchdog: RunWithWatchdog
    ) -> None:
        """`during` runs what may hang in the drive; OSError where the system gives no watches."""
        from watchdog.events import FileCreatedEvent, FileMovedEvent, FileSystemEventHandler
        from watchdog.observers import Observer

        from soma_registry.probe import silence_watchdog_logging

        class Handler(FileSystemEventHandler):
            def on_any_event(self, event: object) -> None:
                on_change()

        _disable_rename_delay()
        silence_watchdog_logging()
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
        """See `Hints.follow`: folders that vanished and came back are watched anew."""
        self._run_with_watchdog("watch", "", lambda: self._sync_watches(folders))
        return self._polling_reason

    def _sync_watches(self, folders: Iterable[str]) -> None:
        wanted = {folder: _get_folder_id(os.path.join(self._root, folder)) for folder in folders}
        for folder, (which, watch) in list(self._watches.items()):
            if wanted.get(folder) != which:
                del self._watches[folder]
                with suppress(KeyError, OSError):
                    self._observer.unschedule(watch)
        self._polling_reason = None
        for folder, found in wanted.items():
            if found is None or folder in self._watches:
                continue
            path = os.path.join(self._root, folder)
            try:
                watch = self._observer.schedule(self._handler, path, event_filter=self._events)
            except FileNotFoundError:  # it is gone again; the next look tries
                continue
            except OSError as error:  # editors and containers may have taken all there are
                self._polling_reason = describe_polling_fallback(error)
            else:
                self._watches[folder] = (found, watch)

    def close(self) -> None:
        """See `Hints.close`."""
        self._observer.stop()


class NullNotifier:
    """Where nobody tells: the folders are looked at instead."""

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """See `Hints.follow`."""
        return None

    def close(self) -> None:
        """See `Hints.close`."""


def describe_polling_fallback(error: OSError) -> str:
    """How folders are noticed whose changes the system does not tell, and why."""
    return f"polling, because the system gives no watches ({error.strerror or error})"


def _get_folder_id(path: str) -> tuple[int, int] | None:
    """Which folder stands at a path; None where there is none."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _disable_rename_delay() -> None:
    """watchdog holds half of a rename back for half a second, in case the other half follows.

    Every message comes to be by a rename, and any half of it is hint enough.
    """
    with suppress(ImportError):
        from watchdog.observers.inotify_move_event_grouper import InotifyMoveEventGrouper

        InotifyMoveEventGrouper.delay = 0.0
