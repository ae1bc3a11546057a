"""Fixtures for tests on real file systems.

The long tests (sync tools and the virtual machine) are collected only by `make drives`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.drives.mounts import Mounts

if os.environ.get("DRIVES") != "all":
    collect_ignore = ["test_cloud.py", "test_lab.py", "test_standby.py"]


@pytest.fixture
def mounts(tmp_path: Path) -> Iterator[Mounts]:
    """Yield a `Mounts` that is cleaned up after the test."""
    stack = Mounts(tmp_path / "drives")
    stack.base.mkdir()
    yield stack
    stack.close()


@pytest.fixture
def report(
    capsys: pytest.CaptureFixture[str], request: pytest.FixtureRequest
) -> Callable[[str], None]:
    """Return a function that prints an observation even if the test passes."""

    def print_observation(text: str) -> None:
        with capsys.disabled():
            print(f"\n{request.node.name}: {text}")

    return print_observation
