"""Find out whether programs have files open or mapped.

The list of processes names the programs, but hides those of other users. The kernel of Linux or
Windows answers for all of them, without names. Elsewhere, only their locks can be seen.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress

from peer.platform.files import SAFE_OPEN_FLAGS
from peer.platform.processes import list_open_files, list_pids
from peer.platform.untrusted_trees import OpenDirectory


def find_program_using(paths: Collection[str]) -> tuple[str, str] | None:
    """Return one of some real paths that a visible process uses, and a name for that process.

    A working directory counts. On Linux, so does a file that was deleted while it was open.
    """
    import psutil

    for pid in list_pids() if paths else ():
        for path in _list_used_paths(pid):
            if path in paths:
                with suppress(psutil.Error, OSError):
                    return path, f"{psutil.Process(pid).name()} (process {pid})"
    return None


def _list_used_paths(pid: int) -> Iterator[str]:
    import psutil

    with suppress(psutil.Error, OSError):
        yield psutil.Process(pid).cwd()
    if sys.platform == "linux":
        with suppress(OSError):
            for descriptor in os.listdir(f"/proc/{pid}/fd"):
                with suppress(OSError):
                    yield os.readlink(f"/proc/{pid}/fd/{descriptor}").removesuffix(" (deleted)")
        with suppress(OSError), open(f"/proc/{pid}/maps", "rb") as maps:
            yield from (os.fsdecode(line.rstrip(b"\n").split(maxsplit=5)[-1]) for line in maps)
    else:
        yield from list_open_files(pid)


if sys.platform == "win32":
    import _winapi

    _ERROR_SHARING_VIOLATION = 32

    def probe_file(parent: OpenDirectory, name: str, *, is_local: bool) -> bool | None:
        """Return whether any process has a regular file open, or None if that is unknown."""
        path = os.path.join(parent.path, name)
        try:
            handle = _winapi.CreateFile(
                path, _winapi.GENERIC_READ, 0, 0, _winapi.OPEN_EXISTING, 0, 0
            )
        except OSError as error:
            return True if error.winerror == _ERROR_SHARING_VIOLATION else None
        _winapi.CloseHandle(handle)
        return False

else:
    import fcntl

    def probe_file(parent: OpenDirectory, name: str, *, is_local: bool) -> bool | None:
        """Return whether any process has a regular file open, or None if that is unknown.

        Args:
            parent: Its directory.
            name: Its name.
            is_local: Whether it is on a local disk. A network drive may refuse every lease.
        """
        if is_local and (is_open := _probe_lease(parent, name)) is not None:
            return is_open
        try:
            descriptor = os.open(name, os.O_RDWR | SAFE_OPEN_FLAGS, dir_fd=parent.descriptor)
            try:
                fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                return True if error.errno in (errno.EACCES, errno.EAGAIN) else None
            finally:
                os.close(descriptor)
        except OSError:
            return None
        return None

    def _probe_lease(parent: OpenDirectory, name: str) -> bool | None:
        """Ask for a write lease, which Linux grants to a file's owner if it has no other user."""
        if sys.platform == "linux":
            try:
                descriptor = os.open(name, os.O_RDONLY | SAFE_OPEN_FLAGS, dir_fd=parent.descriptor)
                try:
                    # The default signal for a broken lease would end this process.
                    fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
                    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
                finally:
                    os.close(descriptor)
            except OSError as error:
                return True if error.errno == errno.EAGAIN else None
            return False
        else:
            return None
