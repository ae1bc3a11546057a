"""Finished tasks in the summary of recent activity."""

from __future__ import annotations

from peer.interfaces.views.activity import summarize_activity
from tests.support.homes import tasks as homes
from tests.support.network import make_network


def test_activity_summary_groups_tasks_that_failed_for_the_same_reason() -> None:
    core = make_network("core").peers["core"]
    now = core.clock.wall_ms()
    with core.home.transaction():
        for index in range(27):
            homes.add_task(core.home, f"task{index}", f"text {index}", now)
            task = homes.claim_task(core.home, 0, now)
            assert task is not None
            homes.apply_task_event(core.home, task, "failed permanently", now, reason="no quota")
    [entry] = summarize_activity(core, now)
    assert (entry.text, entry.quote) == ("27 tasks failed for the same reason", "no quota")
    assert summarize_activity(core, now + 1) == []
