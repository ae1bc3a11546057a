"""The policy decides which tasks start a process, and which of their texts reach a model."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.views.tasks import is_hidden_task
from peer.coding.tasks.worker.loop import run_slot
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.trust.governance.muting import set_muted
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.tasks.lessons import LESSON, list_lessons
from tests.support.tasks.network import (
    dispatch_task,
    get_outcome,
    make_squad_network,
    run_ready_tasks,
)


@pytest.mark.parametrize(
    ("party", "state", "runs"),
    [("teammate", "done", True), ("guest", "waiting", False), ("muted", "failed", False)],
)
def test_task_starts_without_approval_only_for_a_teammate(
    party: str, state: str, runs: bool
) -> None:
    """SESS-7."""
    network = make_squad_network() if party == "guest" else make_squad_network("core", "scout")
    core, scout = network.peers["core"], network.peers["scout"]
    if party == "muted":
        set_muted(scout.home, core.address)
    task = dispatch_task(network, "Repair it", on="scout")
    assert bool(run_ready_tasks(scout)) == runs
    network.run_rounds(2, hours=0)
    assert get_outcome(network, task)[0] == state


def test_result_of_a_worker_is_hidden_from_models_once_that_is_muted() -> None:
    """SESS-6."""
    network = make_squad_network("core", "scout")
    core, scout = network.peers["core"], network.peers["scout"]
    task = dispatch_task(network, "Repair it", on="scout")
    run_ready_tasks(scout)
    network.run_rounds(2, hours=0)
    task = homes.get_task(core, task.id)
    session = replace(core, caller=Caller(UNREGISTERED))
    assert not is_hidden_task(session, task)
    set_muted(core.home, scout.address)
    assert is_hidden_task(session, task)
    assert not is_hidden_task(core, task)


@pytest.mark.costly
@pytest.mark.parametrize("is_muted", [False, True])
def test_lesson_that_a_muted_peer_has_influenced_is_not_published(is_muted: bool) -> None:
    """SESS-7."""
    network = make_squad_network("core", "scout")
    core, scout = network.peers["core"], network.peers["scout"]
    dispatch_task(network, "Repair it", on="scout")

    def finish(peer: LocalPeer, task: Task) -> AttemptOutcome:
        if is_muted:
            set_muted(peer.home, core.address)
        return AttemptOutcome(result="Repaired.", metadata=ResultMetadata(learned=LESSON))

    assert run_slot(scout, 0, finish)
    network.run_rounds(4, hours=0)
    assert bool(list_lessons(scout)) != is_muted
