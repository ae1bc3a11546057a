"""Observe which files other processes read, and which directories they list.

Linux has inotify, which sees every open file whatever the mount options are. Access times are the
fallback. They miss a file that is cloned instead of read, and a process can suppress them.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from threading import Event, Lock, Thread

# See inotify(7).
_IN_ACCESS = 0x1
_IN_OPEN = 0x20
_IN_Q_OVERFLOW = 0x4000
_IN_ISDIR = 0x40000000
_EVENT = struct.Struct("iIII")
_BUFFER_BYTES = 1 << 20
_DRAIN_INTERVAL_S = 0.02  # The kernel queues 16,384 events by default.
_UNREAD_NS = 10**18  # An access time in 2001.


class InotifyWatcher:
    """Watches paths that are relative to a root, whose own path is ""."""

    def __init__(self, root: str, paths: Iterable[str], directories: Iterable[str]) -> None:
        """Start to watch, or raise OSError if the system lacks inotify or enough watches."""
        self._paths = set(paths)
        self._accessed: set[str] = set()
        self._lock = Lock()
        self._closed = Event()
        self._descriptor, self._directories = _open_inotify(root, directories)
        self._thread = Thread(target=self._follow_events, daemon=True)
        self._thread.start()

    def collect(self) -> set[str]:
        """Return the paths that were accessed since the last call."""
        with self._lock:
            self._drain_events()
            accessed, self._accessed = self._accessed, set()
        return accessed

    def close(self) -> None:
        """Stop watching."""
        self._closed.set()
        self._thread.join()
        os.close(self._descriptor)

    def _follow_events(self) -> None:
        while not self._closed.wait(_DRAIN_INTERVAL_S):
            with self._lock:
                self._drain_events()

    def _drain_events(self) -> None:
        events = b""
        with suppress(BlockingIOError):
            events = os.read(self._descriptor, _BUFFER_BYTES)
        if len(events) > _BUFFER_BYTES // 2:  # More may be queued, and a flood would never end.
            self._accessed |= self._paths
        offset = 0
        while offset < len(events):
            watch, mask, _, length = _EVENT.unpack_from(events, offset)
            offset += _EVENT.size + length
            name = os.fsdecode(events[offset - length : offset].rstrip(b"\0"))
            path = f"{self._directories.get(watch)}/{name}".strip("/")
            if mask & _IN_Q_OVERFLOW:
                self._accessed |= self._paths
            elif mask in (_IN_OPEN, _IN_ACCESS | _IN_ISDIR) and path in self._paths:
                self._accessed.add(path)


class AccessTimeWatcher:
    """Watches paths by resetting their access times. The root's parent must be trusted."""

    def __init__(self, root: str, paths: Iterable[str]) -> None:
        self._root = root
        self._paths = set(paths)
        probe = Path(f"{root}.probe")
        probe.write_bytes(b"probe")
        for path in (str(probe), *(os.path.join(root, path) for path in self._paths)):
            os.utime(path, ns=(_UNREAD_NS, os.lstat(path).st_mtime_ns), follow_symlinks=False)
        probe.read_bytes()
        os.listdir(root)
        sees_files, sees_directories = _was_accessed(str(probe)), _was_accessed(root)
        probe.unlink()
        os.utime(root, ns=(_UNREAD_NS, os.lstat(root).st_mtime_ns))
        self._unobservable = {
            path
            for path in self._paths
            if not (sees_directories if Path(root, path).is_dir() else sees_files)
        }

    def collect(self) -> set[str]:
        """Return the paths that may have been accessed since the start."""
        accessed = {path for path in self._paths if _was_accessed(os.path.join(self._root, path))}
        return accessed | self._unobservable

    def close(self) -> None:
        """Stop watching."""


def _was_accessed(path: str) -> bool:
    try:
        return os.lstat(path).st_atime_ns != _UNREAD_NS
    except OSError:
        return True


def _open_inotify(root: str, directories: Iterable[str]) -> tuple[int, dict[int, str]]:
    """Return an inotify descriptor, and the directories by the numbers of their watches."""
    if sys.platform == "linux":
        library = ctypes.CDLL(None, use_errno=True)
        descriptor = library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if descriptor < 0:
            raise OSError(ctypes.get_errno(), "cannot start inotify")
        watches = {}
        for directory in directories:
            path = os.fsencode(os.path.join(root, directory))
            watches[library.inotify_add_watch(descriptor, path, _IN_OPEN | _IN_ACCESS)] = directory
        if -1 in watches:
            os.close(descriptor)
            raise OSError(ctypes.get_errno(), "cannot watch a directory")
        return descriptor, watches
    else:
        raise OSError(errno.ENOSYS, "this system has no inotify")
