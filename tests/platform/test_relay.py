"""A server on the loopback interface, and the relay through which a program reaches it."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import IO

import pytest

from peer.home.version import python_command
from peer.platform import relay


def shout(lines: IO[bytes], send: Callable[[bytes], object]) -> None:
    for line in lines:
        send(line.upper())


def connect(path: Path, token: bytes | None = None) -> socket.socket:
    port, real_token = path.read_bytes().split()
    connection = socket.create_connection(("127.0.0.1", int(port)), 30)
    connection.sendall(token or real_token)
    return connection


def test_connection_with_a_wrong_token_is_not_served(tmp_path: Path) -> None:
    path = tmp_path / "address"
    served = []
    with (
        relay.serve_relays(str(path), lambda lines, send: served.append(lines)),
        connect(path, b"0" * 64) as connection,
    ):
        assert connection.recv(10) == b""
    assert not served


def test_end_of_the_block_disconnects_clients_and_removes_the_token(tmp_path: Path) -> None:
    path = tmp_path / "address"
    with relay.serve_relays(str(path), shout):
        connection = connect(path)
        connection.sendall(b"a\n")
        assert connection.recv(10) == b"A\n"
    with connection:
        assert connection.recv(10) == b""
    assert not path.exists()


@pytest.mark.integration
def test_relay_passes_on_the_replies_that_follow_the_end_of_its_input(tmp_path: Path) -> None:
    path = str(tmp_path / "address")
    command = [*python_command(relay.__name__), path]
    text = b"a\r\n" * 100_000
    with relay.serve_relays(path, shout):
        result = subprocess.run(command, input=text, capture_output=True, timeout=60)
    assert (result.returncode, result.stdout) == (0, text.upper())
    assert subprocess.run(command, input=text, capture_output=True, timeout=60).returncode == 1
