"""Serve a stream protocol to a program that can only start its servers as commands.

`serve_relays` listens on the loopback interface, which works alike on every system. The program
starts `python -m peer.platform.relay FILE`, which connects its stdin and stdout to that port. Other
users and programs can reach the port too, so a connection is served only once it has sent the
random token in FILE. Any process that can read that file can use the server.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Semaphore, Thread
from typing import IO

MAX_CONNECTIONS = 16  # Further ones wait for a free place.
_HOST = "127.0.0.1"
_TOKEN_TIMEOUT_S = 10
_ACCEPT_TIMEOUT_S = 1  # On macOS, nothing else wakes a thread whose listener has been closed.
_CHUNK_BYTES = 1 << 16

# It takes a connection's input, and a function that writes to the connection.
ConnectionHandler = Callable[[IO[bytes], Callable[[bytes], object]], None]


class _Listener:
    """A port, and the connections that it has accepted."""

    def __init__(self, handle: ConnectionHandler) -> None:
        self.socket = socket.create_server((_HOST, 0))
        self.socket.settimeout(_ACCEPT_TIMEOUT_S)
        self.token = os.urandom(32).hex().encode()
        self._handle = handle
        self._is_closed = False
        self._connections: set[socket.socket] = set()
        self._places = Semaphore(MAX_CONNECTIONS)

    def accept_connections(self) -> None:
        while self._places.acquire() and not self._is_closed:
            try:
                connection = self.socket.accept()[0]
            except OSError:
                self._places.release()
            else:
                Thread(target=self._serve_connection, args=(connection,), daemon=True).start()

    def _serve_connection(self, connection: socket.socket) -> None:
        from hmac import compare_digest  # The relay itself must start quickly.

        self._connections.add(connection)
        try:
            with suppress(OSError), connection, connection.makefile("rb") as stream:
                connection.settimeout(_TOKEN_TIMEOUT_S)
                if compare_digest(stream.read(len(self.token)), self.token) and not self._is_closed:
                    connection.settimeout(None)
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    self._handle(stream, connection.sendall)
        finally:
            self._connections.discard(connection)
            self._places.release()

    def close(self) -> None:
        self._is_closed = True
        for each in (self.socket, *self._connections.copy()):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.socket.close()


@contextmanager
def serve_relays(path: str, handle: ConnectionHandler) -> Iterator[None]:
    """Serve each relay in a thread of its own, and disconnect all of them when the block ends.

    Args:
        path: A new file in a private directory, which is the argument of the relay.
        handle: Serves one connection.

    Raises:
        OSError: No port can be opened, or the file cannot be created.
    """
    listener = _Listener(handle)
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(b"%d %s" % (listener.socket.getsockname()[1], listener.token))
        Thread(target=listener.accept_connections, daemon=True).start()
        yield
    finally:
        listener.close()
        with suppress(OSError):
            os.unlink(path)


def connect(path: str) -> socket.socket:
    """Return a connection to the server that has written a file, or raise `OSError`."""
    with open(path, "rb") as file:
        port, token = file.read().split()
    connection = socket.create_connection((_HOST, int(port)))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(token)
    return connection


def _run_relay(path: str) -> None:
    """Copy stdin to the server and its output to stdout, until the server disconnects."""
    with connect(path) as connection:
        Thread(target=_forward_input, args=(connection,), daemon=True).start()
        while chunk := connection.recv(_CHUNK_BYTES):
            write_output(chunk)


def write_output(data: bytes) -> None:
    """Write bytes to stdout at once."""
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def _forward_input(connection: socket.socket) -> None:
    with suppress(OSError):
        # Python cannot exit while a thread holds the lock of `sys.stdin`.
        while chunk := os.read(sys.stdin.fileno(), _CHUNK_BYTES):
            connection.sendall(chunk)
        connection.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    try:
        _run_relay(sys.argv[1])
    except OSError as error:
        sys.exit(f"the server has ended ({error.strerror})")
