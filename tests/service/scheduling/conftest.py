"""Fixtures for scheduler tests: fake tools, and a job."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.service.scheduling.job import Job, build_job
from tests.support.scheduler_tools import FakeSchedulerTools


@pytest.fixture
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSchedulerTools:
    tools = FakeSchedulerTools(tmp_path / "tools")
    for name, value in tools.environment.items():
        monkeypatch.setenv(name, value)
    return tools


@pytest.fixture
def job(tmp_path: Path) -> Job:
    (tmp_path / "home").mkdir()
    return build_job(str(tmp_path / "home"))
