"""The fixtures for tests with real agent programs, which `make agents` runs."""

from tests.engines.programs.conftest import (
    account,
    collect_ignore_glob,
    extra_programs,
    machines,
    pytest_itemcollected,
    team,
)

__all__ = [
    "account",
    "collect_ignore_glob",
    "extra_programs",
    "machines",
    "pytest_itemcollected",
    "team",
]
