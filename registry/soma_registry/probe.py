"""Measure what a drive supports by trying operations on it, for `peer doctor`.

The probe works in a hidden folder that peers ignore (SHARE-3), and removes it afterwards. The
results describe one machine at one moment, and no guarantee depends on them. For example, change
events for local writes do not imply events for writes from other machines.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import suppress

from soma_protocol.errors import ShareError
from soma_protocol.records import record
from soma_registry.filesystem import translating_os_errors
from soma_registry.folder import FolderShare
from soma_registry.platform import O_NOFOLLOW, UNSUPPORTED_ERRNOS, open_directory, sync_file

PROBE_FOLDER = ".probe"
_TIMING_SAMPLES = 5
_EVENT_TIMEOUT_S = 1.0
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_NOFOLLOW


@record
class DriveCapabilities:
    """The measured behaviour of the drive that holds the shared folder.

    Attributes:
        supports_replace: Whether a rename replaces an existing file.
        supports_exclusive_create: Whether exclusive creation fails for an existing file.
        syncs_files: Whether files can be synced.
        syncs_folders: Whether directories can be synced.
        write_ms: The median time to write and rename a small file.
        list_ms: The median time to list a folder.
        supports_change_events: Whether a file watcher is notified of a local change.
    """

    supports_replace: bool
    supports_exclusive_create: bool
    syncs_files: bool
    syncs_folders: bool
    write_ms: int
    list_ms: int
    supports_change_events: bool


def probe_drive(folder: str, now_ms: Callable[[], int]) -> DriveCapabilities:
    """Measure a drive's capabilities in a temporary folder. Do not run two probes at once.

    Args:
        folder: A writable folder on the drive.
        now_ms: Returns the monotonic time.

    Raises:
        ShareError: The drive does not allow the test files to be written.
    """
    directory = os.path.join(folder, PROBE_FOLDER)
    with translating_os_errors(PROBE_FOLDER):
        _remove_probe_folder(folder, now_ms)  # A crashed probe may have left it behind.
        os.mkdir(directory, 0o700)
        try:
            return _run_probes(directory, now_ms)
        finally:
            _remove_probe_folder(folder, now_ms)


def _run_probes(directory: str, now_ms: Callable[[], int]) -> DriveCapabilities:
    from statistics import median  # Deferred: it is slow to import, and only `doctor` needs it.

    synced: list[bool] = []
    write_times_ms = []
    list_times_ms = []
    for number in range(_TIMING_SAMPLES):
        started_ms = now_ms()
        path = os.path.join(directory, f"new-{number}")
        _write_file(path, b"x", synced)
        os.replace(path, os.path.join(directory, f"file-{number}"))
        write_times_ms.append(now_ms() - started_ms)
        started_ms = now_ms()
        os.listdir(directory)
        list_times_ms.append(now_ms() - started_ms)
    return DriveCapabilities(
        supports_replace=_supports_replace(directory),
        supports_exclusive_create=_supports_exclusive_create(directory),
        syncs_files=all(synced),
        syncs_folders=_supports_folder_sync(directory),
        write_ms=int(median(write_times_ms)),
        list_ms=int(median(list_times_ms)),
        supports_change_events=_supports_change_events(directory),
    )


def _write_file(path: str, data: bytes, sync_results: list[bool]) -> None:
    descriptor = os.open(path, _CREATE_FLAGS, 0o600)
    try:
        os.write(descriptor, data)
        sync_results.append(_try_fsync(descriptor))
    finally:
        os.close(descriptor)


def _try_fsync(descriptor: int) -> bool:
    try:
        sync_file(descriptor)
    except OSError as error:
        if error.errno not in UNSUPPORTED_ERRNOS:
            raise
        return False
    return True


def _supports_folder_sync(directory: str) -> bool:
    descriptor = open_directory(directory)
    if descriptor is None:
        return True  # Windows neither allows nor needs syncing a directory.
    try:
        return _try_fsync(descriptor)
    finally:
        os.close(descriptor)


def _supports_replace(directory: str) -> bool:
    old = os.path.join(directory, "file-0")
    new = os.path.join(directory, "other")
    _write_file(new, b"other", [])
    try:
        os.replace(new, old)
        with open(old, "rb") as file:
            return file.read() == b"other"
    except OSError:
        return False


def _supports_exclusive_create(directory: str) -> bool:
    try:
        os.close(os.open(os.path.join(directory, "file-1"), _CREATE_FLAGS, 0o600))
    except FileExistsError:
        return True
    except OSError:
        return True  # sshfs reports EPERM instead of EEXIST.
    return False


def _supports_change_events(directory: str) -> bool:
    from watchdog.events import FileSystemEvent, FileSystemEventHandler
    from watchdog.observers import Observer

    notified = threading.Event()

    class Listener(FileSystemEventHandler):
        def on_any_event(self, event: FileSystemEvent) -> None:
            notified.set()

    silence_watchdog_logging()
    observer = Observer()
    try:
        observer.schedule(Listener(), directory)
        observer.start()
    except OSError:
        return False  # The watch limit is reached, or this drive cannot be watched.
    try:
        _write_file(os.path.join(directory, "seen"), b"x", [])
        return notified.wait(_EVENT_TIMEOUT_S)
    finally:
        observer.stop()
        observer.join()


def silence_watchdog_logging() -> None:
    """Suppress the harmless errors that the `watchdog` library logs when its threads stop."""
    logging.getLogger("watchdog.observers.inotify").setLevel(logging.CRITICAL)


def _remove_probe_folder(parent: str, now_ms: Callable[[], int]) -> None:
    """Remove the probe's folder without following a link that another user put in its place."""
    with suppress(ShareError):
        FolderShare(parent, "probe", lambda: str(now_ms())).remove(PROBE_FOLDER)
