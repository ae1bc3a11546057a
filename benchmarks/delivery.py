"""Durable delivery of 1,000 messages of 1 KiB to one peer, including sending and receiving."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from statistics import median

from benchmarks.baselines import Baseline, MissingBaselineError, redis_streams
from benchmarks.baselines.files import Maildir, RawFiles
from benchmarks.measure import Target, Trial, compare, format_seconds, measure
from benchmarks.network import KIBIBYTE, deliver, make_notes, receive, temporary_network

MESSAGES = 1_000
ROUNDS = 7
REDIS = "Redis Streams, appendfsync always, one by one"
MAILDIR = "mailbox.Maildir"
TARGETS = (
    f"{REDIS}: takes at least 5 times as long as ours",
    f"{MAILDIR}: takes at least 10 times as long as ours",
)


def run(rounds: int) -> None:
    """Print the comparison, skipping baselines that are not installed."""
    bodies = [note.text.encode() for note in make_notes(MESSAGES)]
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="soma-benchmark-"))
        ours = _PeerDelivery(stack, folder)
        trials: dict[str, Trial] = {"ours": ours.run_trial}
        for name, create in _list_baselines(stack, folder).items():
            try:
                trials[name] = _make_trial(stack.enter_context(_closing(create())), bodies)
            except MissingBaselineError as error:
                print(f"  skipped: {name} ({error})")
        compare(
            f"{MESSAGES:,} messages of {KIBIBYTE} bytes, sent and received, durable",
            "ours",
            trials,
            [Target(REDIS, at_least=5), Target(MAILDIR, at_least=10)],
            rounds,
        )
        print(f"  ours: {ours.format_breakdown()}; the baselines also include both")


class _PeerDelivery:
    """A trial that sends all messages in one call and receives them in one tick."""

    def __init__(self, stack: ExitStack, folder: str) -> None:
        network = stack.enter_context(temporary_network(("core", "librarian"), parent=folder))
        self._core = network.peers["core"]
        self._librarian = network.peers["librarian"]
        self._bodies = make_notes(MESSAGES)
        self._sent: list[float] = []
        self._received: list[float] = []

    def run_trial(self) -> float:
        self._sent.append(measure(lambda: deliver(self._core, self._librarian, self._bodies)))
        self._received.append(measure(lambda: receive(self._librarian, MESSAGES)))
        return self._sent[-1] + self._received[-1]

    def format_breakdown(self) -> str:
        sent = median(self._sent[1:])
        received = median(self._received[1:])
        return f"{format_seconds(sent)} sending and {format_seconds(received)} receiving"


def _list_baselines(stack: ExitStack, folder: str) -> dict[str, Callable[[], Baseline]]:
    def redis(kind: type[redis_streams.OneByOne]) -> Baseline:
        directory = os.path.join(folder, kind.__name__)
        return kind(redis_streams.connect(stack.enter_context(redis_streams.run_server(directory))))

    def make_path(name: str) -> str:
        return os.path.join(folder, name)

    return {
        REDIS: lambda: redis(redis_streams.OneByOne),
        f"Redis Streams, pipelined {redis_streams.BATCH}": lambda: redis(redis_streams.Pipelined),
        MAILDIR: lambda: Maildir(make_path("maildir")),
        "raw files, one fsync each": lambda: RawFiles(make_path("floor")),
    }


@contextmanager
def _closing(baseline: Baseline) -> Iterator[Baseline]:
    try:
        yield baseline
    finally:
        baseline.close()


def _make_trial(baseline: Baseline, bodies: Sequence[bytes]) -> Trial:
    def trial() -> float:
        return measure(lambda: baseline.send(bodies)) + measure(
            lambda: baseline.receive(len(bodies))
        )

    return trial
