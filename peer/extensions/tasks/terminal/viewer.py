"""Show an agent's interface, which a worker runs, in the terminal of this process.

The worker starts the agent program on a pseudo-terminal of its own and connects to the viewer's
socket. The program therefore never has a descriptor of the user's terminal, and its login never
passes through tmux. The worker sends the screen's bytes. The viewer sends JSON lines with `keys`
(bytes as Latin-1) or `size`; the first line also has the terminal's `variables`. Either side ends
the run by closing the connection.

The viewer is the only pane of a task's tmux session, which runs this module in the task's
directory.
"""

from __future__ import annotations

import json
import os
import select
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.extensions.tasks.terminal.screen_filter import ScreenFilter
from peer.extensions.tasks.terminal.state import PANE_SOCKET
from peer.kernel.platform.pseudo_terminal import get_size, use_raw_mode
from peer.kernel.platform.unix_sockets import create_unix_socket, shorten_socket_path

CHUNK_BYTES = 64 * 1024
_TERMINAL_VARIABLES = ("TERM", "COLORTERM", "TERM_PROGRAM", "COLORFGBG")
_RESIZE_INTERVAL_S = 0.2
_WORKER_TIMEOUT_S = 120
# A program that is killed leaves its modes on: styles, a hidden cursor, reports of the mouse and
# the focus, bracketed paste, synchronized output and extended keys.
_RESET_MODES = (
    b"\x1b[0m\x1b[?25h\x1b[?1000l\x1b[?1002l\x1b[?1003l\x1b[?1006l\x1b[?1004l\x1b[?2004l"
    b"\x1b[?2026l\x1b[?2031l\x1b[<u\x1b[>4m"
)
_ENTER_ALTERNATE_SCREEN = b"\x1b[?1049h"
_LEAVE_ALTERNATE_SCREEN = b"\x1b[?1049l"


@contextmanager
def listen_for_worker(path: str) -> Iterator[socket.socket]:
    """Listen on a Unix socket, replacing one that a killed viewer has left behind."""
    Path(path).unlink(missing_ok=True)
    with create_unix_socket() as listener:
        with shorten_socket_path(path) as address:
            listener.bind(address)
        try:
            listener.listen(1)
            yield listener
        finally:
            Path(path).unlink(missing_ok=True)


def accept_worker(listener: socket.socket, timeout_s: float) -> socket.socket | None:
    """Return the worker's connection, or None if it does not connect in time."""
    return listener.accept()[0] if select.select([listener], [], [], timeout_s)[0] else None


def show_interface(connection: socket.socket) -> None:
    """Relay between standard input and output and a worker, until either side is closed."""
    is_alternate_screen = False
    with connection, suppress(OSError), use_raw_mode(0):
        try:
            for output in map(ScreenFilter().filter_output, _exchange_bytes(connection)):
                entered = output.rfind(_ENTER_ALTERNATE_SCREEN)
                left = output.rfind(_LEAVE_ALTERNATE_SCREEN)
                if entered != left:
                    is_alternate_screen = entered > left
                _write_screen(output)
        finally:
            leave = _LEAVE_ALTERNATE_SCREEN if is_alternate_screen else b""
            _write_screen(leave + _RESET_MODES + b"\r\n")


def _exchange_bytes(connection: socket.socket) -> Iterator[bytes]:
    """Send the keys and the size of the terminal to the worker, and yield its output."""

    def send(**message: object) -> None:
        connection.sendall(json.dumps(message).encode() + b"\n")

    size = get_size(1)
    variables = {name: os.environ[name] for name in _TERMINAL_VARIABLES if name in os.environ}
    send(size=size, variables=variables)
    while True:
        readable = select.select([0, connection.fileno()], [], [], _RESIZE_INTERVAL_S)[0]
        if connection.fileno() in readable:
            if not (output := connection.recv(CHUNK_BYTES)):
                return
            yield output
        if 0 in readable:
            if not (keys := os.read(0, CHUNK_BYTES)):
                return
            send(keys=keys.decode("latin-1"))
        if (current_size := get_size(1)) != size:
            size = current_size
            send(size=size)


def _write_screen(output: bytes) -> None:
    while output:
        output = output[os.write(1, output) :]


def main() -> None:
    """Show the interface of the task whose directory is the current one."""
    with listen_for_worker(PANE_SOCKET) as listener:
        connection = accept_worker(listener, _WORKER_TIMEOUT_S)
    if connection is not None:
        show_interface(connection)


if __name__ == "__main__":
    main()
