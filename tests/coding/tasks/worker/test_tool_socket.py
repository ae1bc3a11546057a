"""The socket through which a confined agent reaches its task's tools."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from peer.engines.interface.tool_socket import MAX_CONNECTIONS, serve_task_tools
from peer.engines.sandbox.launch import TOOL_SOCKET
from peer.platform.processes import is_process_running
from peer.platform.programs import find_program

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(find_program("socat") is None, reason="install socat"),
]
ENVIRONMENT = {"PATH": os.defpath, "TASK": "seven"}


@pytest.fixture
def directory() -> Iterator[str]:
    with tempfile.TemporaryDirectory(dir="/tmp") as path:  # A socket's path must be short.
        yield path


def connect(stack: ExitStack, directory: str) -> socket.socket:
    client = stack.enter_context(socket.socket(socket.AF_UNIX))
    client.connect(os.path.join(directory, TOOL_SOCKET))
    return client


def test_relay_reaches_a_server_whose_environment_the_agent_cannot_change(directory: str) -> None:
    """ENGINE-3."""
    server = ["sh", "-c", 'read line; echo "$line $TASK"']
    with serve_task_tools(directory, server, ENVIRONMENT) as relay:
        output = subprocess.check_output(relay, input=b"task\n", env={"TASK": "eight"})
    assert output == b"task seven\n"
    assert os.listdir(directory) == []


def test_server_that_ignores_the_request_to_end_is_killed(directory: str) -> None:
    server = ["sh", "-c", "trap '' TERM; echo $$; exec sleep 600"]
    with ExitStack() as stack:
        with serve_task_tools(directory, server, ENVIRONMENT):
            pid = int(connect(stack, directory).recv(100))
        assert not is_process_running(pid)


def test_connection_beyond_the_limit_waits_for_a_free_place(directory: str) -> None:
    server = ["sh", "-c", "echo ready; exec cat"]
    with ExitStack() as stack, serve_task_tools(directory, server, ENVIRONMENT):
        clients = []
        for _ in range(MAX_CONNECTIONS):
            clients.append(connect(stack, directory))
            assert clients[-1].recv(100)
        extra = connect(stack, directory)
        assert select.select([extra], [], [], 0.5)[0] == []
        clients[0].close()
        assert extra.recv(100)
