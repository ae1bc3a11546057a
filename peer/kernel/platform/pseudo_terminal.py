"""Open pseudo-terminals, and switch a real terminal to raw mode. Windows has neither."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

if sys.platform != "win32":
    import termios
    import tty

HAS_PSEUDO_TERMINALS = sys.platform != "win32"
RESIZE = getattr(signal, "SIGWINCH", 0)
_DEFAULT_SIZE = (24, 80)
_UNSUPPORTED = "Windows has no pseudo-terminals; use WSL 2"


def open_pseudo_terminal() -> tuple[int, int]:
    """Return the non-blocking controlling end of a new pseudo-terminal, and the program's end."""
    if sys.platform == "win32":
        raise OSError(_UNSUPPORTED)
    else:
        controller, device = os.openpty()
        os.set_blocking(controller, False)
        return controller, device


def get_size(descriptor: int) -> tuple[int, int]:
    """Return the rows and columns of a terminal, or a default if it reports none."""
    size = os.get_terminal_size(descriptor)
    return (size.lines, size.columns) if size.lines and size.columns else _DEFAULT_SIZE


def set_size(descriptor: int, rows: int, columns: int) -> None:
    """Resize a pseudo-terminal. The caller sends `RESIZE` to the programs that use it."""
    if sys.platform == "win32":
        raise OSError(_UNSUPPORTED)
    else:
        termios.tcsetwinsize(descriptor, (rows, columns))


@contextmanager
def use_raw_mode(descriptor: int) -> Iterator[None]:
    """Pass on every key of a terminal unchanged, including Ctrl-C.

    Unread input is discarded on exit, so that the terminal's replies to a program's queries never
    reach the user's shell.
    """
    if sys.platform == "win32":
        raise OSError(_UNSUPPORTED)
    else:
        attributes = termios.tcgetattr(descriptor)
        tty.setraw(descriptor)
        try:
            yield
        finally:
            try:
                termios.tcsetattr(descriptor, termios.TCSAFLUSH, attributes)
            except termios.error as error:  # The terminal has been closed.
                raise OSError(*error.args) from error
