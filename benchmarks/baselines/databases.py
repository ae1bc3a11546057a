"""Baselines that store messages in SQLite: persist-queue, litequeue and huey."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.baselines import MissingBaselineError


class PersistQueue:
    """persist-queue's SQLiteAckQueue with its defaults: every operation commits at FULL."""

    def __init__(self, folder: str) -> None:
        try:
            from persistqueue import SQLiteAckQueue
        except ImportError as error:
            raise MissingBaselineError("pip install persist-queue") from error
        self._queue = SQLiteAckQueue(folder)

    def send(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._queue.put(body)

    def receive(self, count: int) -> None:
        for _ in range(count):
            self._queue.ack(self._queue.get(block=False))

    def close(self) -> None:
        self._queue.close()


class LiteQueue:
    """litequeue with synchronous=FULL, because its default can lose the latest messages."""

    def __init__(self, path: str) -> None:
        try:
            from litequeue import LiteQueue as Queue
        except ImportError as error:
            raise MissingBaselineError("pip install litequeue") from error
        self._queue = Queue(path)
        self._queue.conn.execute("PRAGMA synchronous = FULL")

    def send(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._queue.put(body.decode())

    def receive(self, count: int) -> None:
        for _ in range(count):
            self._queue.done(self._queue.pop().message_id)

    def close(self) -> None:
        self._queue.conn.close()


class Huey:
    """huey's SqliteHuey with `fsync`, running a no-op task whose result is stored."""

    def __init__(self, path: str) -> None:
        try:
            from huey import SqliteHuey
        except ImportError as error:
            raise MissingBaselineError("pip install huey") from error
        self._queue = SqliteHuey(filename=path, fsync=True)
        self._noop = self._queue.task()(lambda body: body)

    def send(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._noop(body)

    def receive(self, count: int) -> None:
        for _ in range(count):
            self._queue.execute(self._queue.dequeue())

    def close(self) -> None:
        self._queue.storage.close()
