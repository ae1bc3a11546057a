"""Fixtures for tests with real agent programs and a scripted model (`make agents`).

The variable AGENTS names the directory of the programs. Without it, no test is collected.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.terminal import create_two_machines
from tests.engines.programs.team import set_up_team
from tests.engines.sandbox.support import stop_workers

PROGRAMS = os.environ.get("AGENTS", "")
collect_ignore_glob = [] if PROGRAMS else ["test_*.py"]


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark every test in this directory, because all of them start real programs."""
    item.add_marker("integration")


@pytest.fixture
def account() -> Iterator[AgentAccount]:
    """Return a new user account in a network of three peers."""
    # Other tests use /dev/shm, but the sandbox of Codex has its own /dev.
    with tempfile.TemporaryDirectory(prefix="agents-", dir="/var/tmp") as base:
        account = AgentAccount.create(Path(base), Path(PROGRAMS).resolve())
        yield account
        stop_workers(account.home)  # A worker updates the user's repository after a task is done.


@pytest.fixture
def machines() -> Iterator[tuple[AgentAccount, AgentAccount]]:
    """Return the steward's account and an account that joined its network as `desktop`."""
    # The last tick of a killed session can still write its log while the directory is deleted.
    with tempfile.TemporaryDirectory(
        prefix="agents-", dir="/var/tmp", ignore_cleanup_errors=True
    ) as base:
        yield create_two_machines(Path(base), Path(PROGRAMS).resolve())


@pytest.fixture
def extra_programs() -> set[str]:
    """Return the programs that `team` has besides Claude Code and Codex."""
    return set()


@pytest.fixture
def team(extra_programs: set[str]) -> Iterator[tuple[AgentAccount, AgentAccount]]:
    """Return two accounts as `machines` does, but connected, and set up with no extra command."""
    with set_up_team(Path(PROGRAMS).resolve(), extra_programs) as accounts:
        yield accounts
