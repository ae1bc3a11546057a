"""Offer a task's tools to an agent that runs entirely inside the sandbox.

The MCP server needs the peer's home, which no sandbox can see. It therefore runs outside, behind a
Unix socket in the sandbox's read-only control directory. The agent starts a relay to that socket
as if it were the server. The server's command and environment are fixed outside, so a connection
can reach only the tools of this one task.
"""

from __future__ import annotations

import os
import select
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from threading import Thread

from peer.engines.sandbox.launch import TOOL_SOCKET
from peer.platform.unix_sockets import build_relay_command, create_unix_socket

MAX_CONNECTIONS = 4  # Each one costs a process. Further connections wait for a free place.
_FULL_POLL_S = 0.2
_EXIT_GRACE_S = 2


@contextmanager
def serve_task_tools(
    directory: str, server: Sequence[str], environment: Mapping[str, str]
) -> Iterator[list[str]]:
    """Listen on one Unix socket, and run an MCP server outside the sandbox for each connection.

    Args:
        directory: The sandbox's control directory.
        server: The command of the MCP server.
        environment: The server's complete environment.

    Yields:
        The command that an agent inside the sandbox starts as its stdio MCP server.

    Raises:
        OSError: The socket cannot be created, or the relay program is not installed.
    """
    path = os.path.join(directory, TOOL_SOCKET)
    relay = build_relay_command(path)
    with suppress(FileNotFoundError):  # The process of an earlier turn may have been killed.
        os.unlink(path)
    # On macOS, closing a listener does not wake the thread that waits for it.
    stop_sender, stop_receiver = socket.socketpair()
    with create_unix_socket() as listener, stop_sender, stop_receiver:
        listener.bind(path)
        listener.listen(MAX_CONNECTIONS)
        listener.setblocking(False)
        arguments = (listener, stop_receiver, server, directory, environment)
        thread = Thread(target=_serve_connections, args=arguments, daemon=True)
        thread.start()
        try:
            yield relay
        finally:
            stop_sender.close()
            thread.join()
            with suppress(FileNotFoundError):
                os.unlink(path)


def _serve_connections(
    listener: socket.socket,
    stop_receiver: socket.socket,
    server: Sequence[str],
    directory: str,
    environment: Mapping[str, str],
) -> None:
    """Start a server for each connection until `stop_receiver` is closed, then end them all."""
    processes: list[subprocess.Popen[bytes]] = []
    while True:
        processes = [process for process in processes if process.poll() is None]
        if len(processes) < MAX_CONNECTIONS:
            ready = select.select([stop_receiver, listener], [], [])[0]
        else:
            ready = select.select([stop_receiver], [], [], _FULL_POLL_S)[0]
        if stop_receiver in ready:
            break
        if listener not in ready:
            continue
        with suppress(OSError), listener.accept()[0] as connection:
            connection.setblocking(True)
            processes.append(
                subprocess.Popen(
                    server,
                    stdin=connection.fileno(),
                    stdout=connection.fileno(),
                    stderr=subprocess.DEVNULL,
                    cwd=directory,
                    env=dict(environment),
                )
            )
    for process in processes:
        process.terminate()
    for process in processes:
        with suppress(subprocess.TimeoutExpired):
            process.wait(_EXIT_GRACE_S)
        process.kill()
        process.wait()
