"""Draw full-screen views on a terminal's alternate screen, without flicker.

The escape sequences are those of VT100 and xterm. The terminal is restored however the view ends,
and also while Ctrl-Z has suspended it.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from peer.kernel.platform.terminal import enable_escape_sequences

if sys.platform != "win32":
    import termios

_DEFAULT_SIZE = (80, 24)
# Line wrapping is off, so that a row whose width was misjudged cannot shift the others.
_ENTER = "\x1b[?1049h\x1b[?25l\x1b[?7l"
_LEAVE = "\x1b[?7h\x1b[?25h\x1b[?1049l"
_CLEAR_LINE_END = "\x1b[K"


class Screen:
    """The rows that stdout's terminal shows. Use `open_screen` to get one."""

    def __init__(self) -> None:
        self._rows: list[str] = []
        self._restore = ExitStack()

    @staticmethod
    def get_size() -> tuple[int, int]:
        """Return the terminal's current numbers of columns and rows."""
        try:
            columns, rows = os.get_terminal_size(sys.stdout.fileno())
        except OSError:
            return _DEFAULT_SIZE
        return (columns, rows) if columns and rows else _DEFAULT_SIZE

    def draw(self, lines: Sequence[str]) -> None:
        """Show as many sanitized lines as fit, and write only those that have changed."""
        height = self.get_size()[1]
        rows = [*lines, *[""] * height][:height]
        shown = self._rows
        self._rows = rows
        if len(shown) != height:
            changed = list(enumerate(rows))
        else:
            changed = [(index, row) for index, row in enumerate(rows) if row != shown[index]]
        _write_text("".join(f"\x1b[{index + 1};1H{row}{_CLEAR_LINE_END}" for index, row in changed))

    def invalidate(self) -> None:
        """Make the next `draw` write every row."""
        self._rows = []

    def enter(self) -> None:
        """Switch to the alternate screen, and keep typed characters off it."""
        self.invalidate()
        self._restore.callback(_write_text, _LEAVE)
        enable_escape_sequences()
        _write_text(_ENTER)
        if sys.platform != "win32":
            descriptor = sys.stdout.fileno()
            with suppress(termios.error):
                modes = termios.tcgetattr(descriptor)
                self._restore.callback(_set_modes, descriptor, list(modes))
                modes[3] &= ~termios.ECHO
                _set_modes(descriptor, modes)

    def leave(self) -> None:
        """Restore the terminal, unless it is gone."""
        with suppress(OSError):
            self._restore.close()


def _set_modes(descriptor: int, modes: list[int | list[bytes | int]]) -> None:
    if sys.platform != "win32":
        with suppress(termios.error):
            # Unread input is discarded, because the shell would otherwise run it.
            termios.tcsetattr(descriptor, termios.TCSAFLUSH, modes)


def _write_text(text: str) -> None:
    if text:
        sys.stdout.write(text)
        sys.stdout.flush()


@contextmanager
def open_screen() -> Iterator[Screen]:
    """Take over the terminal on stdout until the block ends. Call this in the main thread."""
    screen = Screen()

    def suspend() -> None:
        screen.leave()
        if sys.platform != "win32":
            os.kill(os.getpid(), signal.SIGSTOP)
        screen.enter()

    actions: dict[str, Callable[[], object]] = {
        "SIGTERM": lambda: sys.exit(128 + signal.SIGTERM),
        "SIGTSTP": suspend,
        "SIGWINCH": screen.invalidate,
    }
    with ExitStack() as stack:
        for name, action in actions.items():
            if number := getattr(signal, name, None):
                stack.callback(signal.signal, number, _handle_signal(number, action))
        stack.callback(screen.leave)
        screen.enter()
        yield screen


def _handle_signal(number: int, action: Callable[[], object]) -> Callable[..., object] | int | None:
    """Run an action on each signal with a number, and return the previous handler."""
    return signal.signal(number, lambda *_: action())
