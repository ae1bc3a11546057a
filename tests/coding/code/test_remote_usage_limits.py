"""A remote task keeps its commits while its engines are at their usage limits."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle import transitions
from peer.engines.selection.rate_limits import MAX_UNTRUSTED_COOLDOWN_MS
from peer.engines.selection.status import get_cooldown
from peer.home.config.settings_editor import update_settings
from tests.support.homes import tasks as homes
from tests.support.tasks.faults import retry_engines
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]


def test_remote_task_survives_repeated_limits_and_keeps_its_work(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transitions, "MAX_INTERRUPTIONS", 1)
    limit = "echo Usage limit reached, try again in 30 days >&2; exit 1"
    task = squad.submit(f"test -e draft || {{ touch draft; {limit}; }}")
    for _ in range(3):
        squad.step(squad.coordinator, squad.worker)
    waiting = homes.get_task(squad.coordinator, task.id)
    assert (waiting.is_finished, waiting.failed_attempts) == (False, 0)
    cooldown = get_cooldown(squad.worker, "hand")
    assert cooldown
    assert cooldown[0] <= squad.worker.clock.wall_ms() + MAX_UNTRUSTED_COOLDOWN_MS
    retry_engines(squad.worker, monkeypatch)
    retry_engines(squad.coordinator, monkeypatch)
    squad.run_night(task)


def test_remote_task_fails_over_on_its_worker(squad: RemoteSquad) -> None:
    limited = "sh -c 'echo Too Many Requests; exit 1' sh"
    changes = {"engines.limited": limited, "work.normal": "limited hand"}
    update_settings(squad.worker.folder or "", changes)
    task = squad.submit("touch draft")
    squad.run_night(task)
    assert get_cooldown(squad.worker, "limited")
    assert homes.get_task(squad.coordinator, task.id).attempt == 1
