"""Tests of the dashboard's task list."""

from __future__ import annotations

import pytest

from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.operations.task import list_tasks
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission.commands import submit_command
from peer.extensions.tasks.web import task_list
from peer.extensions.tasks.worker.loop import run_slot
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.pages import render_page
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import HOUR_MS
from tests.support.homes import tasks as homes
from tests.support.tasks.network import dispatch_task, make_squad_network


def test_answer_is_shown_before_the_coordinator_confirms_it() -> None:
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    task = dispatch_task(network, "paint it", on="scout")
    run_slot(network.peers["scout"], 0, lambda *_: AttemptOutcome(question="Which colour?"))
    network.run_rounds(2)
    submit_command(core, task, "answer", "Vermilion.")
    submit_command(core, task, "tell", "Hurry.")
    api = Peer("", core.identity, local=core)
    assert list_tasks(api.local)[0].state == "needs_input"
    request = PageRequest({}, {})
    assert "Vermilion." in render_page(api, task_list.build_task_list_page, request)


@pytest.mark.parametrize("coordinator", ["core", "scout"])
def test_attempt_has_the_workers_times_although_the_submitter_slept(coordinator: str) -> None:
    network = make_squad_network("core", "scout")
    network.roles[coordinator] += ("coordinator/dev",)
    network.sign_roster(network.members())
    network.run_rounds(2)
    core, scout = network.peers["core"], network.peers["scout"]
    task = dispatch_task(network, "paint it", squad="dev", on="scout")
    assert core.short_name(task.coordinator or core.address) == coordinator
    network.clock.advance(60_000)
    started_ms = scout.clock.wall_ms()

    def work(peer: LocalPeer, task: Task) -> AttemptOutcome:
        network.clock.advance(120_000)
        return AttemptOutcome(result="Painted.")

    assert run_slot(scout, 0, work)
    network.clock.advance(8 * HOUR_MS)
    network.run_rounds(2)
    times = homes.get_attempt_times(core, task)
    assert [*times.values()] == [(started_ms, started_ms + 120_000)]
