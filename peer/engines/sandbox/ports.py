"""Connect a sandbox to the approved TCP ports of this machine, such as a test database's.

A sandbox on Linux has its own loopback interface, and its proxy serves only HTTP clients. Each port
is therefore forwarded in two steps: `socat` listens on the port inside the sandbox and connects to
a Unix socket in the read-only control directory, and a thread of this process connects that socket
to the real port. The thread alone decides the destination, and it ends with the run.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address
from threading import BoundedSemaphore, Thread

from peer.platform.shell import quote_posix
from peer.platform.unix_sockets import create_unix_socket

# On macOS a sandbox shares the machine's loopback interface, and can open only all ports or none.
CAN_FORWARD_PORTS = sys.platform == "linux"
LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
MAX_CONNECTIONS = 256  # Per port. Further connections are closed at once.
_CHUNK_BYTES = 1 << 16
_LOCALHOST = IPv4Address("127.0.0.1")


def build_listener_script(control: str, ports: Sequence[int]) -> str:
    """Return shell statements that open the ports inside a sandbox, unless they are open already.

    Args:
        control: The sandbox's control directory.
        ports: The approved ports.
    """
    return "".join(build_listener(locate_socket(control, port), _LOCALHOST, port) for port in ports)


def build_listener(path: str, address: IPv4Address, port: int) -> str:
    """Return shell statements that connect a port of a loopback address to a relay's socket."""
    target = quote_posix(f"UNIX-CONNECT:{path}")
    options = f"{port},fork,reuseaddr,backlog={MAX_CONNECTIONS}"
    entry = f"{int.from_bytes(address.packed, sys.byteorder):08X}:{port:04X}"
    is_listening = f"grep -q ' {entry} 00000000:0000 0A ' /proc/net/tcp"
    ipv6 = f"  socat -t 600 'TCP6-LISTEN:{options},bind=[::1]' {target} &\n"
    # The subshell keeps the listeners out of reach of the command's `wait`. The option -t lets
    # a slow server answer a client that has finished sending.
    return (
        f"{is_listening} || (\n"
        f"{ipv6 if address == _LOCALHOST else ''}"
        f"  socat -t 600 TCP4-LISTEN:{options},bind={address} {target} &\n"
        f"  for step in $(seq 500); do {is_listening} && break; sleep 0.02; done\n"
        ") </dev/null >/dev/null 2>&1\n"
    )


@contextmanager
def relay_port(path: str, host: str, port: int) -> Iterator[None]:
    """Relay the connections of a sandbox's listener to the real port during the `with` block.

    Args:
        path: The Unix socket to create, in the sandbox's control directory.
        host: The approved host.
        port: The approved port.

    Raises:
        OSError: The socket cannot be created.
    """
    with create_unix_socket() as listener:
        listener.bind(path)
        listener.listen(MAX_CONNECTIONS)
        thread = Thread(target=_accept_connections, args=(listener, host, port), daemon=True)
        thread.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def locate_socket(control: str, port: int) -> str:
    """Return the path of the socket that leads to a port of this machine."""
    return os.path.join(control, f"port-{port}")


def _accept_connections(listener: socket.socket, host: str, port: int) -> None:
    """Relay each connection in its own thread, and end them all when the listener is shut down."""
    capacity = BoundedSemaphore(MAX_CONNECTIONS)
    open_sockets = set[socket.socket]()

    def relay(client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection((host, port)) as server:
            open_sockets.update((client, server))
            upload = Thread(target=_copy_stream, args=(client, server), daemon=True)
            upload.start()
            _copy_stream(server, client)
            upload.join()
            open_sockets.difference_update((client, server))
        capacity.release()

    with suppress(OSError):
        while True:
            connection = listener.accept()[0]
            if capacity.acquire(blocking=False):
                Thread(target=relay, args=(connection,), daemon=True).start()
            else:
                connection.close()
    for connection in open_sockets.copy():
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def _copy_stream(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while chunk := source.recv(_CHUNK_BYTES):
            target.sendall(chunk)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
