"""Whoever owns a NATS server, or may write to its stream, breaks no tick."""

from __future__ import annotations

import socket
import threading

import pytest

from soma_protocol.errors import ShareError
from soma_registry.nats import NatsShare


@pytest.mark.parametrize("said", ["{}", '{"message":{"data":"a"},"state":1}'])
def test_an_answer_that_is_none_is_a_fault_of_the_share(said: str) -> None:
    """Whoever may listen to a subject can answer in place of the servers."""
    pytest.importorskip("nats")
    with socket.create_server(("127.0.0.1", 0)) as door:
        threading.Thread(target=answer, args=(door, said), daemon=True).start()
        share = NatsShare(f"nats://127.0.0.1:{door.getsockname()[1]}/team")
        for look in (lambda: share.read("file", 9), lambda: share.list_names("", 9)):
            with pytest.raises(ShareError):
                look()


def answer(door: socket.socket, said: str) -> None:
    """As little of a server as it takes to say the same to every question."""
    with door.accept()[0] as line, line.makefile("rb") as heard:
        line.sendall(b'INFO {"headers":true,"max_payload":1048576}\r\n')
        for words in map(bytes.split, heard):
            if words[:1] == [b"PING"]:
                line.sendall(b"PONG\r\n")
            elif words[:1] == [b"PUB"]:
                line.sendall(b"MSG %b 1 %d\r\n%b\r\n" % (words[2], len(said), said.encode()))
