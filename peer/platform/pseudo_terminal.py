"""Open pseudo-terminals, and switch a real terminal to raw mode. Windows has neither."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

if sys.platform != "win32":
    import termios
    import tty

HAS_PSEUDO_TERMINALS = sys.platform != "win32"
RESIZE = getattr(signal, "SIGWINCH", 0)
_DEFAULT_SIZE = (24, 80)


def get_size(descriptor: int) -> tuple[int, int]:
    """Return the rows and columns of a terminal, or a default if it reports none."""
    size = os.get_terminal_size(descriptor)
    return (size.lines, size.columns) if size.lines and size.columns else _DEFAULT_SIZE


def set_size(descriptor: int, rows: int, columns: int) -> None:
    """Resize a pseudo-terminal. The caller sends `RESIZE` to the programs that use it."""
    termios.tcsetwinsize(descriptor, (rows, columns))


@contextmanager
def use_raw_mode(descriptor: int) -> Iterator[None]:
    """Pass on every key of a terminal unchanged, including Ctrl-C.

    Unread input is discarded on exit, so that the terminal's replies to a program's queries never
    reach the user's shell.
    """
    attributes = termios.tcgetattr(descriptor)
    tty.setraw(descriptor)
    try:
        yield
    finally:
        try:
            termios.tcsetattr(descriptor, termios.TCSAFLUSH, attributes)
        except termios.error as error:  # The terminal has been closed.
            raise OSError(*error.args) from error


@contextmanager
def shorten_socket_path(path: str) -> Iterator[str]:
    """Yield another name of a Unix socket, whose address is limited to about 100 bytes."""
    directory, name = os.path.split(os.path.abspath(path))
    with tempfile.TemporaryDirectory(prefix="peer-link-", dir="/tmp") as temporary:
        link = os.path.join(temporary, "d")
        os.symlink(directory, link)
        yield os.path.join(link, name)
