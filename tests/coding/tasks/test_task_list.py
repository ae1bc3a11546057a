"""Tests of the dashboard's task list."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.operations.task import list_tasks
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.web import task_list
from peer.coding.tasks.worker.loop import run_slot
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.pages import render_page
from tests.support.tasks.network import dispatch_task, make_squad_network


@pytest.mark.costly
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
