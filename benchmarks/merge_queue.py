"""The check durations in which thirty ready results land, if each edits or adds a test.

Checks run in series, so their number is the ratio to one check's duration. It includes repeats and
the runs with the base's tests. The check itself is trivial, so the time is the queue's overhead.
Each round puts the bad result in another position.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory
from unittest.mock import patch

from benchmarks.measure import format_seconds, print_verdict
from peer.extensions.tasks.storage.rows import Task
from tests.support.tasks.batches import CountingProject, change_module
from tests.support.tasks.git_repositories import RepositoryPeer

ROUNDS = 3
TARGETS = (
    "thirty ready results land within three check durations, also after the first is cancelled",
    "they need ten on average if one is bad",
)
RESULTS = 30
MAX_RUNS = 3
MAX_RUNS_WITH_FAILURE = 10


def run(rounds: int) -> None:
    """Measure the three cases."""
    with _fill_queue(None) as (project, tasks):
        _report("all good", _drain_queue(project, tasks, RESULTS), MAX_RUNS)
        project.shop.command(tasks[0], "cancel")
        _report("first cancelled", _drain_queue(project, tasks, RESULTS - 1), MAX_RUNS)
    counts = []
    for number in range(rounds):
        with _fill_queue(int((number + 0.5) * RESULTS / rounds)) as (project, tasks):
            counts.append(_drain_queue(project, tasks, RESULTS - 1))
    _report("one bad", mean(counts), MAX_RUNS_WITH_FAILURE)


@contextmanager
def _fill_queue(bad_position: int | None) -> Iterator[tuple[CountingProject, list[Task]]]:
    # In a sandbox, the check could not write its counter.
    with TemporaryDirectory() as home, patch.dict(os.environ, HOME=home, PEER_WORK_SANDBOX="off"):
        shop = RepositoryPeer(Path(home))
        with closing(shop.peer.home):
            project = CountingProject(shop, RESULTS)
            changes = [
                change_module(index, is_bad=index == bad_position) for index in range(RESULTS)
            ]
            yield project, project.enqueue(*changes)


def _drain_queue(project: CountingProject, tasks: list[Task], expected: int) -> int:
    started_s = time.monotonic()
    runs = project.count_queue_runs()
    elapsed = format_seconds(time.monotonic() - started_s)
    assert sum(project.shop.reload(task).state == "done" for task in tasks) == expected
    print(f"  {expected} results landed after {runs} checks, with {elapsed} of overhead")
    return runs


def _report(label: str, runs: float, limit: int) -> None:
    print_verdict(label, f"at most {limit} check durations", f"{runs:.1f}", runs <= limit)
