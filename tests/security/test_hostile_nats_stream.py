"""Malformed replies from a NATS server or another client cannot crash a tick."""

from __future__ import annotations

import socket
import threading

import pytest

from soma_protocol.errors import ShareError
from soma_registry.nats import NatsShare

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("reply", ["{}", '{"message":{"data":"a"},"state":1}'])
def test_malformed_reply_from_nats_server_raises_share_error(reply: str) -> None:
    """Any client that may subscribe to a subject can reply in place of the server."""
    pytest.importorskip("nats")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve_fixed_reply, args=(listener, reply), daemon=True).start()
        share = NatsShare(f"nats://127.0.0.1:{listener.getsockname()[1]}/team")
        for operation in (lambda: share.read("file", 9), lambda: share.list_names("", 9)):
            with pytest.raises(ShareError):
                operation()


def serve_fixed_reply(listener: socket.socket, reply: str) -> None:
    """Act as a minimal NATS server that sends the same reply to every request."""
    with listener.accept()[0] as connection, connection.makefile("rb") as lines:
        connection.sendall(b'INFO {"headers":true,"max_payload":1048576}\r\n')
        for tokens in map(bytes.split, lines):
            if tokens[:1] == [b"PING"]:
                connection.sendall(b"PONG\r\n")
            elif tokens[:1] == [b"PUB"]:
                connection.sendall(
                    b"MSG %b 1 %d\r\n%b\r\n" % (tokens[2], len(reply), reply.encode())
                )
