"""The clock and the disk of a simulated machine.

The clock is true time and an error. The home is a real database in memory that tells of its
commits: a process may die just before or just after any of them, and a machine that loses power
goes back to the last one that had to be durable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.storage import Home
from peer.storage.database import MAX_CACHED_STATEMENTS, Database

START_MS = 1_790_000_000_000


class VirtualClock:
    """A `peer.core.clock.Clock`. `true` is the world's time in ms, which nobody in it can read."""

    def __init__(self, true_time: Callable[[], int]) -> None:
        self._true_time = true_time
        self._booted_ms = true_time() - 600_000
        self.offset_ms = 0
        self.boots = 1

    def wall_ms(self) -> int:
        """See `Clock.wall_ms`."""
        return START_MS + self._true_time() + self.offset_ms

    def monotonic_ms(self) -> int:
        """See `Clock.monotonic_ms`."""
        return self._true_time() - self._booted_ms

    def boot_id(self) -> str:
        """See `Clock.boot`."""
        return f"boot-{self.boots}"

    def reboot(self) -> None:
        """The machine begins anew: another boot, a monotonic clock from zero."""
        self._booted_ms = self._true_time()
        self.boots += 1


# What is about to happen: ("commit" | "committed", "", "", b"").
StepHook = Callable[[str, str, str, bytes], None]


class ObservedDatabase(Database):
    """`Database` in memory; `step`, `done` and `undone` are told what becomes of transactions.

    `mark` is asked where a part of one begins; `undone_to` is told when that part is undone alone.
    """

    step: StepHook | None = None
    on_commit: Callable[[bool], None] | None = None
    on_rollback: Callable[[], None] | None = None
    get_savepoint_mark: Callable[[], int] | None = None
    on_savepoint_rollback: Callable[[int], None] | None = None

    def __init__(self, statements_max: int = MAX_CACHED_STATEMENTS) -> None:
        super().__init__(":memory:", create=True, max_statements=statements_max)

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        """See `Database.transaction`."""
        try:
            with super().transaction(durable=durable):
                yield
                if self.step is not None:
                    self.step("commit", "", "", b"")
        except BaseException:  # a death is one, and undoes as well
            if self.on_rollback is not None:
                self.on_rollback()
            raise
        if self.on_commit is not None:
            self.on_commit(durable)
        if self.step is not None:
            self.step("committed", "", "", b"")

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """See `Database.savepoint`."""
        began = 0 if self.get_savepoint_mark is None else self.get_savepoint_mark()
        try:
            with super().savepoint():
                yield
        except BaseException:  # as in `transaction`
            if self.on_savepoint_rollback is not None:
                self.on_savepoint_rollback(began)
            raise

    @property
    def has_open_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._connection.in_transaction

    def serialize_image(self) -> bytes:
        """Everything in it, as a backup has it."""
        return self._connection.serialize()

    @property
    def size_bytes(self) -> int:
        """Bytes of all its pages."""
        (pages,), (bytes_,) = *self.read("PRAGMA page_count"), *self.read("PRAGMA page_size")
        return int(pages) * int(bytes_)


def restore_home(image: bytes) -> Home:
    """The home that an image was made of."""
    database = ObservedDatabase()
    database._connection.deserialize(image)
    return Home(database)
