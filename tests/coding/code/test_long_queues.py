"""The assignment of tasks while many more wait than the members can run."""

from __future__ import annotations

from unittest.mock import patch

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.dispatch.eligibility import is_eligible_worker
from peer.coding.tasks.storage.options import TaskOptions
from tests.support.homes import tasks as homes
from tests.support.tasks.network import make_squad_network
from tests.support.tasks.submit import add_task


def test_full_squad_is_examined_equally_often_for_a_short_and_a_long_queue() -> None:
    core = make_squad_network("core", "scout").peers["core"]
    counts = []
    for _ in range(2):
        for number in range(6):
            add_task(core, f"step {number}", options=TaskOptions(squad="dev"))
        assign.dispatch_pending(core)
        with patch.object(assign, "is_eligible_worker", wraps=is_eligible_worker) as spy:
            assign.dispatch_pending(core)
        counts.append(spy.call_count)

    assert 0 < counts[0] == counts[1]


def test_task_that_no_member_can_run_does_not_hold_up_a_different_one() -> None:
    core = make_squad_network("core", "scout").peers["core"]
    blocked = add_task(core, "first", options=TaskOptions(squad="dev", engine="codex"))
    add_task(core, "second", options=TaskOptions(squad="dev"))

    assign.dispatch_pending(core)

    assert [task.id for task in homes.list_awaiting_dispatch(core)] == [blocked.id]
