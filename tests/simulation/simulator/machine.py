"""The clock and disk of a simulated machine.

The clock shows true time plus an offset. The home is a real SQLite database in memory that reports
its commits. A process can be killed just before or after any commit, and a power cut rolls back to
the last durable one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.home.storage import Home
from peer.home.storage.database import Database
from tests.simulation.simulator.drive import StepHook

START_MS = 1_790_000_000_000


class VirtualClock:
    """A simulated `Clock` that derives its readings from the world's true time.

    Attributes:
        offset_ms: The error of the wall clock, which faults change.
        boots: The number of times that the machine has started.
    """

    def __init__(self, true_time: Callable[[], int], booted_ms: int | None = None) -> None:
        self._true_time = true_time
        self._booted_ms = true_time() - 600_000 if booted_ms is None else booted_ms
        self.offset_ms = 0
        self.boots = 1

    def wall_ms(self) -> int:
        """Return the simulated Unix time in milliseconds, including this machine's clock error."""
        return START_MS + self._true_time() + self.offset_ms

    def monotonic_ms(self) -> int:
        """Return the simulated milliseconds since this machine last booted."""
        return self._true_time() - self._booted_ms

    def boot_id(self) -> str:
        """Return an identifier that changes with every simulated reboot."""
        return f"boot-{self.boots}"

    def reboot(self) -> None:
        """Simulate a reboot: change the boot id and restart the monotonic clock at zero."""
        self._booted_ms = self._true_time()
        self.boots += 1

    def skip_sleep(self, duration_ms: int) -> None:
        """Simulate the end of a sleep, during which the monotonic clock has stood still."""
        self._booted_ms += duration_ms


class ObservedDatabase(Database):
    """An in-memory `Database` that reports commits and rollbacks to callbacks.

    Attributes:
        step: Called with "commit" before each commit and with "committed" after it. It may kill
            the process.
        on_commit: Called after a commit with whether it was durable.
        on_rollback: Called when a transaction is rolled back.
        get_savepoint_mark: Called when a savepoint starts, to obtain a position.
        on_savepoint_rollback: Called with that position if only the savepoint is rolled back.
    """

    step: StepHook | None = None
    on_commit: Callable[[bool], None] | None = None
    on_rollback: Callable[[], None] | None = None
    get_savepoint_mark: Callable[[], int] | None = None
    on_savepoint_rollback: Callable[[int], None] | None = None

    def __init__(self) -> None:
        super().__init__(":memory:", create=True)

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        """Run a transaction and notify the callbacks of its commit or rollback."""
        try:
            with super().transaction(durable=durable):
                yield
                if self.step is not None:
                    self.step("commit", "", "", b"")
        except BaseException:  # `Killed` also rolls back.
            if self.on_rollback is not None:
                self.on_rollback()
            raise
        if self.on_commit is not None:
            self.on_commit(durable)
        if self.step is not None:
            self.step("committed", "", "", b"")

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Run a savepoint and notify the callback if it is rolled back."""
        mark = 0 if self.get_savepoint_mark is None else self.get_savepoint_mark()
        try:
            with super().savepoint():
                yield
        except BaseException:  # `Killed` also rolls back.
            if self.on_savepoint_rollback is not None:
                self.on_savepoint_rollback(mark)
            raise

    @property
    def has_open_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._connection.in_transaction

    def serialize_image(self) -> bytes:
        """Return the whole database as bytes, for use as a backup."""
        return self._connection.serialize()

    @property
    def size_bytes(self) -> int:
        """The total size of the database pages."""
        pages = self.read("PRAGMA page_count")[0][0]
        page_size = self.read("PRAGMA page_size")[0][0]
        return int(pages) * int(page_size)


def restore_home(image: bytes) -> Home:
    """Create an in-memory home from the bytes returned by `serialize_image`."""
    database = ObservedDatabase()
    database._connection.deserialize(image)
    return Home(database)
