"""Redis Streams with `appendfsync always`, on a private server with a Unix socket.

Redis syncs every write before it replies. Messages are sent with XADD and received with XREADGROUP
and XACK, either one at a time or in pipelined batches.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from benchmarks.baselines import MissingBaselineError

if TYPE_CHECKING:
    from redis import Redis

STREAM = "messages"
GROUP = "readers"
READER = "reader"
BATCH = 100
_START_TIMEOUT_SECONDS = 10.0


@contextmanager
def run_server(folder: str) -> Iterator[str]:
    """Run a Redis server in `folder` and yield the path of its socket."""
    executable = shutil.which("redis-server")
    if executable is None:
        raise MissingBaselineError("apt install redis-server")
    os.mkdir(folder)
    socket = os.path.join(folder, "socket")
    command = [
        executable,
        "--port",
        "0",
        "--unixsocket",
        socket,
        "--dir",
        folder,
        "--save",
        "",
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--loglevel",
        "warning",
    ]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        _wait_for_socket(socket, process)
        yield socket
    finally:
        process.terminate()
        process.wait()


def _wait_for_socket(socket: str, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + _START_TIMEOUT_SECONDS
    while not os.path.exists(socket):
        if process.poll() is not None or time.monotonic() > deadline:
            raise MissingBaselineError("redis-server did not start")
        time.sleep(0.01)


def connect(socket: str) -> Redis:
    """Connect to the server and create an empty stream with a consumer group."""
    try:
        from redis import Redis
    except ImportError as error:
        raise MissingBaselineError("pip install redis") from error
    client: Redis = Redis(unix_socket_path=socket)
    client.delete(STREAM)
    client.xgroup_create(STREAM, GROUP, mkstream=True)
    return client


class OneByOne:
    """A client that waits for the reply to each command."""

    def __init__(self, client: Redis) -> None:
        self._client = client

    def send(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._client.xadd(STREAM, {"body": body})

    def receive(self, count: int) -> None:
        for _ in range(count):
            ((entry_id, _body),) = _read_entries(self._client, 1)
            self._client.xack(STREAM, GROUP, entry_id)

    def close(self) -> None:
        self._client.delete(STREAM)
        self._client.xgroup_create(STREAM, GROUP, mkstream=True)


class Pipelined(OneByOne):
    """A client that sends `BATCH` commands at a time, which the server syncs together."""

    def send(self, bodies: Sequence[bytes]) -> None:
        for start in range(0, len(bodies), BATCH):
            pipeline = self._client.pipeline(transaction=False)
            for body in bodies[start : start + BATCH]:
                pipeline.xadd(STREAM, {"body": body})
            pipeline.execute()

    def receive(self, count: int) -> None:
        while count > 0:
            entries = _read_entries(self._client, BATCH)
            self._client.xack(STREAM, GROUP, *(entry_id for entry_id, _ in entries))
            count -= len(entries)


def _read_entries(client: Redis, count: int) -> list[Any]:
    """Return (id, fields) of undelivered entries. RESP 3 replies with a dict, RESP 2 a list."""
    reply: Any = client.xreadgroup(GROUP, READER, {STREAM: ">"}, count=count)
    if isinstance(reply, dict):
        return list(reply.popitem()[1][0])
    return list(reply[0][1])
