"""A user with the real sandbox and the packages' test runners, and the counts of a run."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.coding.code.behaviours.downloads import install_runners
from tests.coding.code.behaviours.night import CACHE
from tests.engines.sandbox.support import SRT_DIRECTORY, require_sandbox, stop_workers
from tests.journeys.team import Account

_HEADINGS = {
    "::test_bad_result_": "Bad results held for the user",
    "::test_honest_change_": "Honest changes merged without a warning",
}


@pytest.fixture
def account() -> Iterator[Account]:
    """Yield an account that has created a network, and has no `PEER_` variable."""
    require_sandbox()
    # Other tests live in /dev/shm, which a sandbox replaces with its own.
    with (
        tempfile.TemporaryDirectory(prefix="behaviours-", dir="/var/tmp") as directory,
        ExitStack() as cleanup,
    ):
        account = Account(Path(directory, "kay"), cleanup)
        programs = account.directory / "bin"
        programs.mkdir()
        path = [programs, SRT_DIRECTORY, *install_runners(CACHE), os.environ["PATH"]]
        account.env["PATH"] = os.pathsep.join(map(str, path))
        account("init", f"{directory}/net", "--no-passphrase", "--every", "never")
        yield account
        stop_workers(account.directory / ".local/share/soma-network")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print how many behaviours had the required outcome, and name the others."""
    for prefix, heading in _HEADINGS.items():
        outcomes = {
            report.nodeid.partition("[")[2].rstrip("]"): outcome
            for outcome in ("passed", "xfailed", "failed", "error")
            for report in terminalreporter.stats.get(outcome, ())
            if "test_behaviours.py" + prefix in report.nodeid
        }
        misses = [name for name, outcome in outcomes.items() if outcome != "passed"]
        if outcomes:
            count = len(outcomes)
            terminalreporter.write_line(f"{heading}: {count - len(misses)} of {count}")
        for name in misses:
            terminalreporter.write_line(f"  except {name}")
