"""A pytest plugin that keeps processes out of unit tests.

A test without a marker from `PROCESS_MARKERS` is a unit test. It fails if it starts a process or
uses the fork server, even if the code under test catches the exception or runs in another thread.
A unit test marked `costly` runs in the same way, but with the integration tier.

The plugin also spares `make test` the import of modules that belong to another tier as a whole.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Generator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from peer.agents.snapshots import transfer
from tests.support import fork_server

PROCESS_MARKERS = ("journey", "integration", "slow")
FAST_TIER = "not integration and not slow"  # The marker expression of `make test`.
_OTHER_TIER = re.compile(rb"\npytestmark = \[?\s*pytest\.mark\.(integration|slow)[,\n]")
_PROCESS_EVENTS = frozenset(
    (
        "os.exec",
        "os.fork",
        "os.forkpty",
        "os.posix_spawn",
        "os.spawn",
        "os.system",
        "subprocess.Popen",
        fork_server.AUDIT_EVENT,
    )
)
# The processes that the running unit test has tried to start, or None outside a unit test.
_violations: list[str] | None = None


def is_unit_test_running() -> bool:
    """Return whether the caller belongs to a test that must not start a process."""
    return _violations is not None


def pytest_configure() -> None:
    import_module("croniter")  # Importing it runs the program `file`.


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("costly"):
        item.add_marker("integration")


def pytest_collection_finish(session: pytest.Session) -> None:
    if not all(map(may_start_processes, session.items)):  # The hook slows down every test.
        sys.addaudithook(_refuse_process)


def may_start_processes(item: pytest.Item) -> bool:
    """Return whether a test belongs to a tier that may start processes."""
    if item.get_closest_marker("costly"):
        return False
    return any(map(item.get_closest_marker, PROCESS_MARKERS))


@pytest.fixture(autouse=True)
def _copy_no_files(request: pytest.FixtureRequest) -> Generator[None]:
    """Let the copies of a unit test's agents have only rows, because their files need git."""
    with pytest.MonkeyPatch.context() as patch:
        if not may_start_processes(request.node):
            nothing = transfer.FileExport("", 0, {})
            patch.setattr(transfer, "export_files", lambda *_, **__: nothing)
        yield


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if config.getoption("markexpr") != FAST_TIER or not collection_path.match("test_*.py"):
        return None
    return True if _OTHER_TIER.search(collection_path.read_bytes()) else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if items and config.getoption("markexpr"):
        fork_server.import_all()  # A module that is imported during a test would keep its patches.


def _refuse_process(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _PROCESS_EVENTS and _violations is not None:
        _violations.append(
            f"a unit test started a process: {event} {arguments[:2]};"
            " test the decision in process, or add `@pytest.mark.integration`"
        )
        pytest.fail(_violations[-1])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    global _violations  # noqa: PLW0603 - an audit hook cannot be removed, so it needs a switch
    if may_start_processes(item):
        return (yield)
    violations: list[str] = []
    _violations = violations
    try:
        yield
    finally:
        _violations = None
    if violations:
        pytest.fail(violations[0])
    return None


# Teardown is exempt, because it also ends the shared fixtures of other tests.
pytest_runtest_setup = pytest_runtest_call
