"""Create Unix sockets, which Python does not offer on Windows."""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from peer.platform.programs import require_program
from peer.platform.temporary import open_temporary_directory

HAS_UNIX_SOCKETS = sys.platform != "win32"


def create_unix_socket() -> socket.socket:
    """Return a new stream socket, or raise OSError on Windows."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, "Python has no Unix sockets on Windows")
    else:
        return socket.socket(socket.AF_UNIX)


def build_relay_command(path: str) -> list[str]:
    """Return a command that connects its stdin and stdout to a socket.

    Our own Python may be hidden from a sandbox. macOS includes `nc`, and the sandbox on Linux
    itself depends on `socat`.
    """
    if sys.platform == "darwin":
        return ["/usr/bin/nc", "-U", path]
    else:
        # The option -t lets the server answer a client that has finished sending.
        return [require_program("socat"), "-t", "60", "STDIO", f"UNIX-CONNECT:{path}"]


@contextmanager
def open_private_address() -> Iterator[str]:
    """Yield a new address for `multiprocessing.connection`, to which only this user can write."""
    if sys.platform == "win32":
        yield rf"\\.\pipe\peer-{os.urandom(16).hex()}"
    else:
        with open_temporary_directory("peer-socket-", "/tmp") as directory:
            yield os.path.join(directory, "socket")
