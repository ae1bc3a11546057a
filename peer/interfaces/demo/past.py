"""Run a module with the clock set back: `python -m peer.interfaces.demo.past MS MODULE ...`.

A peer counts as dead after more than two of its ticks, which are at least a minute apart. The demo
therefore begins in the past, and skips ahead to the present. No setting does this, because moving
a peer's clock also renews its budgets and rate limits.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable

from peer.home import version
from peer.home.clock import SystemClock


def set_clock_back(get_lag_ms: Callable[[], int]) -> None:
    """Delay the clock of this process, and that of the turns and functions that it starts.

    Call it once, before the modules that start processes are imported.
    """
    build_command = version.python_command

    def build_past_command(module: str) -> tuple[str, ...]:
        if not get_lag_ms():
            return build_command(module)
        return (*build_command("peer.interfaces.demo.past"), str(get_lag_ms()), module)

    def delay(read_ms: Callable[[SystemClock], int]) -> Callable[[SystemClock], int]:
        return lambda clock: read_ms(clock) - get_lag_ms()

    for name in ("wall_ms", "monotonic_ms"):
        setattr(SystemClock, name, delay(getattr(SystemClock, name)))
    version.python_command = build_past_command
    version.PEER_COMMAND = build_past_command("peer")


if __name__ == "__main__":
    lag_ms = int(sys.argv.pop(1))
    set_clock_back(lambda: lag_ms)
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
