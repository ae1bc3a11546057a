"""What every test shares: hypothesis profiles, an environment of its own, the sources of the code.

No test reads or writes what belongs to the person who runs it: homes, configuration and PEER_*
variables point into a temporary folder, in this process and in every process it starts, and no
scheduler answers. Things that only one kind of test needs stand beside those tests.
"""

from __future__ import annotations

import ast
import gc
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from huggingface_hub.constants import HF_HUB_CACHE
from hypothesis import HealthCheck, settings

from peer.core.settings import AGENT_MARKERS
from soma_protocol.cache import enable_cache

PACKAGES = ("peer", "protocol", "registry")
# These suites test verification itself, or manage the verification cache on their own.
UNCACHED_SUITES = {
    "agents",
    "architecture",
    "contract",
    "crash",
    "docs",
    "fuzz",
    "interop",
    "property",
    "protocol",
    "registry",
    "simulation",
}

# A slow machine is no bug: no deadlines. `dev` tries little, but something else each time; `ci` is
# the check's: five times as much, and always the same; `thorough` is for a night.
settings.register_profile(
    "dev", deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=20
)
settings.register_profile(
    "ci", settings.get_profile("dev"), derandomize=True, print_blob=True, max_examples=100
)
settings.register_profile("thorough", settings.get_profile("dev"), max_examples=10_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "dev"))

# Every commit waits for its disk: 10 ms on one that turns, nothing in memory. What is to be shown
# on real drives has tests of its own (`integration/drives`, `crash`).
if os.access("/dev/shm", os.W_OK | os.X_OK):
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/dev/shm")
    tempfile.tempdir = os.environ.setdefault("TMPDIR", "/dev/shm")

# Threads of numpy wait by turning round, for cores on which other tests are: eight times the work.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# What is collected stays until the end: looking for garbage in it takes a tenth of all time.
gc.set_threshold(100_000, 20, 100)


def pytest_collection_finish() -> None:
    """From here on garbage is looked for among what tests make."""
    gc.collect()
    gc.freeze()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Those that may take minutes begin first, or one process would wait for them at the end."""
    items.sort(key=_patience, reverse=True)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """What a run costs on any machine, however busy: the seconds of all its processes together."""
    terminalreporter.write_line(f"CPU time: {sum(os.times()[:4]):.0f} s")


def _patience(item: pytest.Item) -> float:
    mark = item.get_closest_marker("timeout")
    return 0.0 if mark is None or not mark.args else float(mark.args[0])


class Source(NamedTuple):
    """One module of the three packages: its path below the checkout, its text, its syntax tree."""

    path: str
    text: str
    tree: ast.Module


@pytest.fixture(scope="session", autouse=True)
def own_environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Nothing of the person's own homes, variables, schedules or colours reaches a test."""
    home = tmp_path_factory.mktemp("person")
    tools = tmp_path_factory.mktemp("no-schedulers")
    # `integration/scheduling.py` has working schedulers.
    for name in ("crontab", "systemctl", "launchctl", "srt"):
        (tools / name).write_text("#!/bin/sh\necho not in tests >&2\nexit 1\n")
        (tools / name).chmod(0o755)
    # A run in the background ignores Ctrl-C, and so would every program that it starts.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(("PEER_", "XDG_", "SOMA_")) or name in {
                "NO_COLOR",
                "FORCE_COLOR",
                *AGENT_MARKERS,
            }:
                patch.delenv(name)
        patch.setenv("HOME", str(home))
        patch.setenv("HF_HUB_CACHE", HF_HUB_CACHE)  # the model that make has fetched; only read
        patch.setenv("PATH", str(tools), prepend=os.pathsep)
        patch.setenv("COLUMNS", "100")
        # How full the disk of this machine is changes nothing, but in the tests of that.
        patch.setenv("PEER_CHECKS_DISK_WARN_PERCENT", "0")
        # Most tests use scripts outside the task's directory as agents, and must give the same
        # result whether or not a sandbox is installed. `tests/sandbox` tests the real one.
        patch.setenv("PEER_WORK_SANDBOX", "off")
        yield


@pytest.fixture(autouse=True)
def verification_cache(request: pytest.FixtureRequest) -> Iterator[None]:
    """Cache verified documents for one test, since half of a tick is spent verifying them.

    `tests/property/test_cache.py` shows that the cache changes no result.
    """
    if request.path.parent.name in UNCACHED_SUITES:
        yield
        return
    with enable_cache(4_000):
        yield


@pytest.fixture(scope="session")
def root() -> Path:
    """The checkout."""
    return Path(__file__).resolve().parents[1]


@pytest.fixture(scope="session")
def sources(root: Path) -> list[Source]:
    """Every module of peer, protocol and registry."""
    found = []
    for package in PACKAGES:
        for file in sorted((root / package).rglob("*.py")):
            text = file.read_text(encoding="utf-8")
            found.append(Source(file.relative_to(root).as_posix(), text, ast.parse(text)))
    assert found, "no sources: is this a checkout?"
    return found
