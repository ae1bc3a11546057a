"""Detect whether a stream is a terminal, and how wide that terminal is."""

from __future__ import annotations

import errno
import os
import stat
import sys

TYPE_CHECKING = False  # The hook imports this module, and `typing` is slow to load.
if TYPE_CHECKING:
    from io import IOBase
    from typing import IO, Any

DEFAULT_COLUMNS = 80
END_OF_INPUT_KEYS = "Ctrl-Z and Enter" if sys.platform == "win32" else "Ctrl-D"

if sys.platform == "win32":
    import msvcrt

    def _configure_console(descriptor: int, added_modes: int = 0) -> bool:
        """Return whether a descriptor is a console, and if so, enable any given mode flags."""
        import ctypes

        kernel = ctypes.windll.kernel32
        handle = ctypes.c_void_p(msvcrt.get_osfhandle(descriptor))
        modes = ctypes.c_ulong()
        if not kernel.GetConsoleMode(handle, ctypes.byref(modes)):
            return False
        if added_modes:
            kernel.SetConsoleMode(handle, modes.value | added_modes)
        return True


def is_terminal(stream: IO[Any] | IOBase | None) -> bool:
    """Return whether a stream is an interactive terminal.

    Args:
        stream: An open stream, or None, which Python uses for a standard stream that is closed.
    """
    if stream is None or not stream.isatty():
        return False
    if sys.platform == "win32":
        return _configure_console(stream.fileno())  # `isatty` is true for any device, even NUL.
    else:
        return True


def is_world_readable_file(stream: IO[Any] | None) -> bool:
    """Return whether a stream is redirected to a file whose mode lets every account read it."""
    if sys.platform == "win32":
        return False  # Modes do not reflect access control lists.
    else:
        try:
            mode = os.fstat(stream.fileno()).st_mode if stream else 0
        except OSError, ValueError:
            return False
        return stat.S_ISREG(mode) and bool(mode & stat.S_IROTH)


def is_broken_pipe(error: OSError | None) -> bool:
    """Return whether a write failed because the pipe has no reader, which is EINVAL on Windows."""
    if sys.platform == "win32" and error is not None and error.errno == errno.EINVAL:
        return True
    return isinstance(error, BrokenPipeError)


def get_columns(descriptor: int = 1) -> int:
    """Return the width of a terminal in columns, or 80 if it is unknown.

    Args:
        descriptor: The terminal's file descriptor. The COLUMNS variable overrides its width.
    """
    try:
        columns = int(os.environ.get("COLUMNS") or os.get_terminal_size(descriptor).columns)
    except OSError, ValueError:
        return DEFAULT_COLUMNS
    return columns or DEFAULT_COLUMNS


def is_foreground() -> bool:
    """Return False in a shell's background job, which would be stopped if it read the terminal."""
    if sys.platform == "win32":
        return True
    else:
        try:
            return os.tcgetpgrp(0) == os.getpgrp()
        except OSError:  # Job control applies only to the controlling terminal.
            return True


def poll_enter_key() -> bool:
    """Return whether Enter was pressed at the terminal on stdin, without blocking.

    On POSIX, a line with text stays unread, because it is likely the shell's next command.
    """
    if sys.platform == "win32":
        return bool(msvcrt.kbhit()) and msvcrt.getwch() == "\r"
    else:
        import fcntl
        import termios

        size = int.from_bytes(fcntl.ioctl(0, termios.FIONREAD, bytes(4)), sys.byteorder)
        if size == 1:
            os.read(0, 1)
        return size > 0
