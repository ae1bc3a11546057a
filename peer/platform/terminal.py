"""Detect whether a stream is a terminal, and how wide that terminal is."""

from __future__ import annotations

import os

TYPE_CHECKING = False  # The hook imports this module, and `typing` is slow to load.
if TYPE_CHECKING:
    from io import IOBase
    from typing import IO, Any

DEFAULT_COLUMNS = 80


def is_terminal(stream: IO[Any] | IOBase | None) -> bool:
    """Return whether a stream is an interactive terminal.

    Args:
        stream: An open stream, or None, which Python uses for a standard stream that is closed.
    """
    return stream is not None and stream.isatty()


def is_output_closed(descriptor: int = 1) -> bool:
    """Return whether a pipe or terminal has lost its reader, without writing to it.

    Windows cannot tell, so there the result is always False.
    """
    import select  # noqa: PLC0415 - the hook imports this module, and must start quickly

    if not hasattr(select, "poll"):
        return False
    poller = select.poll()
    poller.register(descriptor, select.POLLERR | select.POLLHUP)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))


def get_columns(descriptor: int = 1) -> int:
    """Return the width of a terminal in columns, or 80 if it is unknown.

    Args:
        descriptor: The terminal's file descriptor. The COLUMNS variable overrides its width.
    """
    try:
        columns = int(os.environ.get("COLUMNS") or os.get_terminal_size(descriptor).columns)
    except (OSError, ValueError):
        return DEFAULT_COLUMNS
    return columns or DEFAULT_COLUMNS


def is_pipe_empty(descriptor: int) -> bool:
    """Return whether the reading end of a pipe has no data. Windows cannot tell, and gets False."""
    import select  # noqa: PLC0415 - the hook imports this module, and must start quickly

    return os.name != "nt" and not select.select([descriptor], [], [], 0)[0]
