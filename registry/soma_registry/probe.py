"""Probing a folder: what the drive under it really does, by doing it there.

That the system tells of changes made here does not say that it tells of other machines' changes.

Rules: everything happens in a hidden folder that readers ignore (SHARE-3) and that is removed
again. A probe states facts of one machine and one moment; what they mean is not said here, and no
promise rests on them: drives lie.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import suppress

from soma_protocol.records import record
from soma_registry.filesystem import UNSUPPORTED_ERRNOS, translating_os_errors

PROBE_FOLDER = ".probe"
_IS_POSIX = os.name == "posix"
_TIMING_SAMPLES = 5
_EVENT_TIMEOUT_S = 1.0
_TEST_MTIME_NS = 1_234_567_891_234_567_891  # odd in every digit
_RESOLUTIONS_NS = (2_000_000_000, 1_000_000_000, 10_000_000, 1_000_000, 1_000, 100, 1)
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_NOFOLLOW", 0)


@record
class DriveCapabilities:
    """`step_ns`: how finely files are dated. `place_ms`, `list_ms`: medians of a few calls.

    `tells`: the system tells a watcher of a change.
    """

    supports_replace: bool
    supports_exclusive_create: bool
    syncs_files: bool
    syncs_folders: bool
    case_insensitive: bool
    mtime_resolution_ns: int
    write_ms: int
    list_ms: int
    supports_change_events: bool


def probe_drive(folder: str, now_ms: Callable[[], int]) -> DriveCapabilities:
    """Try a drive out below `folder`; one probe at a time.

    `now_ms` tells time passing. ShareError where the drive refuses even that.
    """
    place = os.path.join(folder, PROBE_FOLDER)
    with translating_os_errors(PROBE_FOLDER):
        _remove_probe_folder(place)  # of one that died
        os.mkdir(place, 0o700)
        try:
            return _run_probes(place, now_ms)
        finally:
            _remove_probe_folder(place)


def _run_probes(directory: str, now_ms: Callable[[], int]) -> DriveCapabilities:
    from statistics import median  # dear to import; only `doctor` comes here

    synced: list[bool] = []
    placed = []
    listed = []
    for number in range(_TIMING_SAMPLES):
        began = now_ms()
        path = os.path.join(directory, f"new-{number}")
        _write_file(path, b"x", synced)
        os.replace(path, os.path.join(directory, f"file-{number}"))
        placed.append(now_ms() - began)
        began = now_ms()
        os.listdir(directory)
        listed.append(now_ms() - began)
    return DriveCapabilities(
        supports_replace=_supports_replace(directory),
        supports_exclusive_create=_supports_exclusive_create(directory),
        syncs_files=all(synced),
        syncs_folders=_supports_folder_sync(directory),
        case_insensitive=os.path.exists(os.path.join(directory, "FILE-0")),
        mtime_resolution_ns=_measure_mtime_resolution_ns(os.path.join(directory, "file-0")),
        write_ms=int(median(placed)),
        list_ms=int(median(listed)),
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
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in UNSUPPORTED_ERRNOS:
            raise
        return False
    return True


def _supports_folder_sync(directory: str) -> bool:
    if not _IS_POSIX:
        return True  # folders cannot be opened there, and need not be
    descriptor = os.open(directory, os.O_RDONLY)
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
        return True  # sshfs says EPERM to the loser
    return False


def _supports_change_events(directory: str) -> bool:
    from watchdog.events import FileSystemEvent, FileSystemEventHandler
    from watchdog.observers import Observer

    told = threading.Event()

    class Listener(FileSystemEventHandler):
        def on_any_event(self, event: FileSystemEvent) -> None:
            told.set()

    silence_watchdog_logging()
    observer = Observer()
    try:
        observer.schedule(Listener(), directory)
        observer.start()
    except OSError:
        return False  # it can watch no more folders, or none of this kind
    try:
        _write_file(os.path.join(directory, "seen"), b"x", [])
        return told.wait(_EVENT_TIMEOUT_S)
    finally:
        observer.stop()
        observer.join()


def silence_watchdog_logging() -> None:
    """Its threads complain of their own end, on a terminal that nobody gave them."""
    logging.getLogger("watchdog.observers.inotify").setLevel(logging.CRITICAL)


def _measure_mtime_resolution_ns(path: str) -> int:
    """The coarsest unit that a date comes back in."""
    os.utime(path, ns=(_TEST_MTIME_NS, _TEST_MTIME_NS))
    seen = os.stat(path).st_mtime_ns
    return next((step for step in _RESOLUTIONS_NS if seen % step == 0), 1)


def _remove_probe_folder(directory: str) -> None:
    with suppress(OSError):
        for name in os.listdir(directory):
            with suppress(OSError):
                os.unlink(os.path.join(directory, name))
        os.rmdir(directory)
