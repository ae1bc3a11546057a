"""The CPU time and memory of all processes that a piece of work starts, on Linux.

The measuring process adopts orphans, so a detached process stays its descendant and is counted.
"""

from __future__ import annotations

import ctypes
import os
import resource
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import NamedTuple

import psutil

_PR_SET_CHILD_SUBREAPER = 36  # See prctl(2).
_SAMPLE_INTERVAL_S = 0.01
_SETTLE_S = 1.5  # A resident may have work left after the other processes have ended.
_TIMEOUT_S = 120


class Usage(NamedTuple):
    """The CPU seconds of some processes, and the peak of the sum of their resident memory."""

    cpu_s: float
    peak_mib: float


@contextmanager
def adopt_orphans() -> Iterator[None]:
    """Become the parent of each descendant whose own parent exits during the block."""
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def list_tree(pid: int) -> list[int]:
    """Return the IDs of a process and its descendants."""
    return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]


def measure_usage(
    work: Callable[[], object],
    helpers: Collection[int],
    residents: Collection[int],
    interval_s: float = _SAMPLE_INTERVAL_S,
) -> Usage:
    """Run some work within `adopt_orphans`, and wait until every process that it caused has ended.

    Args:
        work: The function, whose own CPU time is not counted.
        helpers: The IDs of the residents that take part in the work. Only these are counted.
        residents: The IDs of all descendants that keep running.
        interval_s: The time between two samples of the memory. Frequent ones slow the work.
    """
    before_s = _read_cpu_seconds(helpers)
    deadline = time.monotonic() + _TIMEOUT_S
    peak_bytes = 0
    busy_at = time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(work)
        while time.monotonic() - busy_at < _SETTLE_S:
            is_done = outcome.done()
            sizes = _read_memory_sizes({*residents} - {*helpers})
            peak_bytes = max(peak_bytes, sum(sizes.values()))
            assert time.monotonic() < deadline, f"these processes do not end: {[*sizes]}"
            time.sleep(interval_s)
            if not (is_done and sizes.keys() <= {*helpers}):
                busy_at = time.monotonic()
        outcome.result()
    for orphan in psutil.Process().children():
        if orphan.pid not in residents:
            os.waitpid(orphan.pid, 0)
    return Usage(_read_cpu_seconds(helpers) - before_s, peak_bytes / 2**20)


def _read_memory_sizes(excluded: Collection[int]) -> dict[int, int]:
    """Return the resident bytes of each descendant that has not exited."""
    sizes = {}
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if process.pid not in excluded and process.status() != psutil.STATUS_ZOMBIE:
                sizes[process.pid] = process.memory_info().rss
    return sizes


def _read_cpu_seconds(helpers: Collection[int]) -> float:
    """Return the total of all ended children, and of some processes with their ended children."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    total_s = usage.ru_utime + usage.ru_stime
    for pid in helpers:
        clock = ctypes.c_int()  # Unlike /proc, which counts in steps of 10 ms, this is exact.
        ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
        total_s += time.clock_gettime(clock.value) + _read_ended_children(pid, helpers)
    return total_s


def _read_ended_children(pid: int, running: Collection[int]) -> float:
    """Return the CPU seconds of a process's ended children, collected or not."""
    process = psutil.Process(pid)
    while True:
        children = process.children()
        with suppress(psutil.NoSuchProcess):
            total_s = sum(process.cpu_times()[2:4])
            ended = [child for child in children if child.pid not in running]
            total_s += sum(sum(child.cpu_times()[:4]) for child in ended)
            if children == process.children():  # Otherwise one may have been counted twice.
                return total_s
