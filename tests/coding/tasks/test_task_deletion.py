"""Deleting a task keeps its usage, without passing it on to a later task."""

from __future__ import annotations

from tests.support.homes import tasks as homes
from tests.support.network import make_network
from tests.support.tasks.submit import add_task


def test_new_task_does_not_inherit_the_sessions_of_a_deleted_one() -> None:
    core = make_network().peers["core"]
    deleted = add_task(core, "first", method="echo")
    homes.set_run_usage(core, homes.start_run(core, deleted, "claude", 1), 10, 20)
    homes.delete_tasks(core, [deleted])
    assert homes.list_task_runs(core, add_task(core, "second", method="echo")) == []
    assert homes.sum_usage(core) == (10, 20)
