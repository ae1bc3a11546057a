"""Resuming the attempts of dead workers."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.worker.loop import MAX_RESUMPTIONS, recover_orphaned_tasks
from peer.home.local_peer import LocalPeer
from tests.support.homes import tasks as homes
from tests.support.tasks.network import dispatch_task, make_squad_network, run_ready_tasks


def crash_worker(peer: LocalPeer) -> None:
    with peer.home.transaction():
        assert homes.claim_task(peer, 0, peer.clock.wall_ms()) is not None
    recover_orphaned_tasks(peer)


@pytest.mark.costly
@pytest.mark.parametrize("options", [{"on": "scout"}, {"squad": "dev"}])
def test_orphaned_attempt_continues_without_a_new_assignment(options: dict[str, str]) -> None:
    network = make_squad_network("core", "scout")
    task = dispatch_task(network, "draw it", **options)
    scout = network.peers["scout"]
    for _ in range(MAX_RESUMPTIONS):
        crash_worker(scout)
    assert run_ready_tasks(scout) == ["draw it"]
    network.run_rounds()
    task = homes.get_task(network.peers["core"], task.id)
    assert (task.state, task.attempt, task.interruptions) == ("done", 1, 0)
    assert [incident.kind for incident in list_incidents(network.peers["core"], task)] == [
        "restart"
    ]


@pytest.mark.costly
def test_attempt_that_keeps_killing_its_worker_is_requeued() -> None:
    network = make_squad_network("core", "scout")
    task = dispatch_task(network, "draw it", squad="dev")
    scout = network.peers["scout"]
    for _ in range(MAX_RESUMPTIONS + 1):
        crash_worker(scout)
    network.run_rounds()
    task = homes.get_task(network.peers["core"], task.id)
    assert (task.interruptions, task.failed_attempts) == (1, 0)
