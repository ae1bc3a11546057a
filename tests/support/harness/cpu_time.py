"""A pytest plugin that reports the CPU time of a run, and its costliest test files.

A process is counted once its parent has waited for it. Detached workers outlive their parents, so
on Linux the main pytest process adopts them. Other systems count only direct descendants.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
import time
from collections import Counter
from contextlib import suppress

import psutil
import pytest

_PR_SET_CHILD_SUBREAPER = 36  # From <linux/prctl.h>.
_REAP_INTERVAL_S = 0.1
_LISTED_FILES = 5


def pytest_sessionstart(session: pytest.Session) -> None:
    # Without xdist, tests run in this process and must collect their own children's exit codes.
    if sys.platform == "linux" and session.config.pluginmanager.has_plugin("dsession"):
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        threading.Thread(target=_reap_children, daemon=True).start()


def _reap_children() -> None:
    while True:
        try:
            os.wait()
        except ChildProcessError:
            time.sleep(_REAP_INTERVAL_S)


def measure_cpu_s() -> float:
    """Return the CPU seconds of this process and of its running and ended descendants."""
    total_s = sum(os.times()[:4])
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            total_s += sum(child.cpu_times()[:4])
    return total_s


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    elapsed_ms: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                elapsed_ms[report.fspath] += round(report.duration * 1000)
    if len(elapsed_ms) > _LISTED_FILES:
        terminalreporter.write_line("Slowest files, in elapsed time:")
        for path, duration_ms in elapsed_ms.most_common(_LISTED_FILES):
            terminalreporter.write_line(f"{duration_ms / 1000:7.1f} s  {path}")
    terminalreporter.write_line(f"CPU time: {measure_cpu_s():.0f} s")
