"""Choose ports for the servers that tests start."""

from __future__ import annotations

import socket


def find_free_port() -> int:
    """Return a TCP port on 127.0.0.1 that is currently unused."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
