"""Race an operation against a change on disk, at every moment and without threads.

A second thread would reach a given moment only if the scheduler happened to let it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from itertools import combinations
from pathlib import Path
from types import FrameType

_FILE_SYSTEM_MODULES = ("posix", "io", "_io")


def race_swap[T](operation: Callable[[], T], first: Path, second: Path) -> list[T]:
    """Repeat an operation, with two paths exchanged during each range of its system calls.

    Args:
        operation: The code under test. It runs in this thread.
        first: A path that the operation uses.
        second: The path to exchange it with.

    Returns:
        The result of each run, beginning with an undisturbed one.
    """

    def swap() -> None:
        spare = first.with_name(f"{first.name}.swap")
        first.rename(spare)
        second.rename(first)
        spare.rename(second)

    def run(swap_before: tuple[int, ...]) -> tuple[T, int]:
        calls = 0

        def on_event(_frame: FrameType, event: str, function: object) -> None:
            nonlocal calls
            if event == "c_call" and getattr(function, "__module__", "") in _FILE_SYSTEM_MODULES:
                if calls in swap_before:
                    swap()
                calls += 1

        previous = sys.getprofile()
        sys.setprofile(on_event)
        try:
            return operation(), calls
        finally:
            sys.setprofile(previous)
            if sum(index < calls for index in swap_before) % 2:
                swap()

    undisturbed, call_count = run(())
    return [undisturbed, *(run(pair)[0] for pair in combinations(range(call_count + 1), 2))]
