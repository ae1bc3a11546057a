"""Fixtures for scheduler tests: a schedule plan and a host with fake tools."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import SchedulePlan
from tests.support.scheduler_tools import FakeSchedulerTools


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    return FakeSchedulerTools(tmp_path)


@pytest.fixture
def host(tools: FakeSchedulerTools) -> Host:
    return Host(tools.environment)


@pytest.fixture
def plan(tmp_path: Path) -> SchedulePlan:
    folder = tmp_path / "peers" / "core"
    folder.mkdir(parents=True)
    return SchedulePlan(
        name="core",
        address="core@lab",
        network="46e1a798" * 8,
        command=(sys.executable, "-P", "-m", "peer", "tick", "--spread"),
        test_command=(sys.executable, "-P", "-m", "peer", "tick"),
        cron="0 */6 * * *",
        zone="",
        is_daemon=False,
        folder=str(folder),
        log=str(folder / "schedule.log"),
    )
