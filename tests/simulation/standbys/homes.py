"""Keep databases open between a machine's processes, as its service does.

Opening a database and preparing its statements again would take a third of a run's time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from threading import current_thread, main_thread
from unittest.mock import patch

from peer.home.storage import Home, open_home
from peer.home.storage.database import Database


class _PooledHome(Home):
    pool: HomePool
    generation: int
    path: str

    def close(self) -> None:
        self.pool.release(self)


class HomePool:
    """The homes that have been closed, by path."""

    def __init__(self) -> None:
        self._idle: dict[str, list[Home]] = defaultdict(list)
        self._generation = 0

    @contextmanager
    def install(self) -> Iterator[None]:
        """Serve the product's homes from this pool during a block."""
        with patch("peer.home.storage.open_home", self._acquire):
            try:
                yield
            finally:
                self.clear()

    def _acquire(self, path: str) -> Home:
        if current_thread() is not main_thread():
            return open_home(path)
        if self._idle[path]:
            return self._idle[path].pop()
        home = _PooledHome(Database(path))
        home.pool, home.generation, home.path = self, self._generation, path
        return home

    def release(self, home: _PooledHome) -> None:
        """Take a home back, or close it if the pool has been cleared since it was opened."""
        if home.generation != self._generation:
            Home.close(home)
        elif home not in self._idle[home.path]:
            self._idle[home.path].append(home)

    def clear(self) -> None:
        """Close all homes, because a database is about to be removed or a process has died."""
        self._generation += 1
        while self._idle:
            for home in self._idle.popitem()[1]:
                Home.close(home)
