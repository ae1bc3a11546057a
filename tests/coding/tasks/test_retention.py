"""The daily deletion of old tasks that have no repository."""

from __future__ import annotations

from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from soma_protocol import DAY_MS
from tests.support.homes import tasks as homes
from tests.support.network import make_network
from tests.support.tasks import submit


def test_finished_task_is_deleted_by_the_homes_age_and_not_by_the_wall_clock() -> None:
    """AGE-1."""
    network = make_network("core")
    core = network.peers["core"]
    task = submit.add_task(core, "echo what was done")
    assert run_slot(core, 0, make_task_runner(0)) == 1
    network.clock.reboot()
    network.clock.shift_wall_clock(3_650 * DAY_MS)
    network.run_rounds(4)
    assert homes.get_task(core, task.id).result == "what was done"
    network.run_rounds(16, hours=6 * 24)
    assert not homes.list_tasks(core, "done")
