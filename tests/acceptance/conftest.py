"""Acceptance tests create Unix users, so they are collected only inside `isolate.sh`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.acceptance.machines import Site

collect_ignore_glob = [] if "ACCEPTANCE_DIRECTORY" in os.environ else ["test_*.py"]


@pytest.fixture(scope="session")
def site() -> Iterator[Site]:
    from tests.acceptance.machines import Site  # noqa: PLC0415 - too slow for every test run

    site = Site()
    yield site
    site.close()
