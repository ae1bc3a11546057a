"""Choose ports for the servers that tests start.

A server that can report its port should listen on port 0. For any other, `reserve_port` avoids two
races. Its ports are below the ephemeral ranges of Linux, macOS and Windows, so the system gives
them to no client or listener. And it holds the UDP port of the same number, which excludes all
other test processes until this one exits, even while the server is down.
"""

from __future__ import annotations

import atexit
import secrets
import socket
from collections import deque
from contextlib import ExitStack, suppress

_HOST = "127.0.0.1"
_PORTS = range(20_000, 24_000)  # NATS is monitored on the port that is 4,000 above its own.
_MAX_RESERVATIONS = 100  # Each needs a descriptor, and macOS allows 256.
_reservations: deque[socket.socket] = deque()


def reserve_port() -> int:
    """Return an unused TCP port on 127.0.0.1, which stays reserved for the next 100 calls.

    Raises:
        OSError: No port is free.
    """
    for port in secrets.SystemRandom().sample(_PORTS, len(_PORTS)):
        with suppress(OSError), ExitStack() as cleanup, socket.socket() as probe:
            reservation = cleanup.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            reservation.bind((_HOST, port))
            probe.bind((_HOST, port))
            cleanup.pop_all()
            _reservations.append(reservation)
            _release_ports(_MAX_RESERVATIONS)
            return port
    raise OSError(f"no port is free in {_PORTS}")


def is_listening(port: int) -> bool:
    """Return whether a server accepts connections on a port of 127.0.0.1."""
    with suppress(OSError), socket.create_connection((_HOST, port), 1):
        return True
    return False


@atexit.register
def _release_ports(kept_count: int = 0) -> None:
    while len(_reservations) > kept_count:
        _reservations.popleft().close()
