"""A replaced or restored machine gets its tasks back, without trusting their coordinator."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from peer.extensions.tasks.replication import recovery
from peer.extensions.tasks.replication.lost_tasks import list_lost_tasks
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission import commands, submit
from peer.extensions.tasks.wire.task_messages import SharedOptions, TaskEvent, TaskState
from soma_protocol.errors import UsageError
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
from tests.support.network import Network
from tests.support.tasks.network import (
    forge_assignment,
    forge_record,
    make_squad_network,
    run_ready_tasks,
)


@pytest.fixture
@reuse_network
def network() -> Network:
    """Return a squad in which core and librarian are kay's machines."""
    network = make_squad_network("core", "scout", "librarian", work_worker="yes")
    network.roles |= dict.fromkeys(("core", "librarian"), ("squad/dev", "squad/kay"))
    network.roles["kay"] = ("owner",)
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def run_task(network: Network, *, review: bool = False) -> Task:
    options = TaskOptions(on="scout", review=review)
    task = submit.add_task(network.peers["core"], "paint", options=options)
    network.run_rounds(2)
    assert run_ready_tasks(network.peers["scout"]) == ["paint"]
    network.run_rounds(2)
    return task


def recover(network: Network, name: str) -> list[str]:
    peer = network.peers[name]
    recovery.request_lost_tasks(peer)
    network.run_rounds(2, only=(name, "scout"))
    tasks = recovery.recover_tasks(peer, list_lost_tasks(peer), "")
    network.run_rounds(2, only=(name, "scout"))
    return [task.id for task in tasks]


@pytest.mark.parametrize("has_new_key", [False, True])
def test_reset_submitter_is_told_and_controls_its_task(network: Network, has_new_key: bool) -> None:
    """RECOVER-1."""
    backup = network.backup("core")
    task = run_task(network, review=True)
    network.restart("core", backup)
    (network.rekey if has_new_key else network.repair)("core")
    network.run_rounds(4)
    core = network.peers["core"]
    assert any("lost_tasks" in key for key in network.problem_keys("core"))
    assert not homes.has_task(core, task.id)
    assert recover(network, "core") == [task.id]
    assert not any("lost_tasks" in key for key in network.problem_keys("core"))
    commands.submit_command(core, homes.get_task(core, task.id), "accept")
    network.run_rounds(2)
    assert homes.get_task(core, task.id).state == "done"


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_same_owner", [False, True])
def test_only_the_owner_of_a_removed_machine_inherits(
    network: Network, is_removed: bool, is_same_owner: bool
) -> None:
    """RECOVER-1."""
    task = run_task(network)
    members = network.members()
    if is_removed:
        members["core"] = dict.fromkeys(members["core"], "compromised")
    if not is_same_owner:
        network.roles["librarian"] = ("squad/dev",)
    network.sign_roster(members)
    is_heir = is_removed and is_same_owner
    assert recover(network, "librarian") == [task.id] * is_heir
    heir = network.peers["librarian"]
    queue_forged_item(heir, "scout", TaskEvent(task=task.id, term=task.term, action="recover"))
    network.run_rounds(2, only=("librarian", "scout"))
    assert (homes.get_task(network.peers["scout"], task.id).submitter == heir.address) == is_heir
    assert [row.result for row in homes.list_own_replicas(heir)] == ["done"] * is_heir


def test_new_holder_of_a_name_recovers_nothing(network: Network) -> None:
    """RECOVER-1."""
    run_task(network)
    network.reuse_name("core")
    network.run_rounds(3)
    assert recover(network, "core") == []


@pytest.mark.parametrize("is_stolen", [False, True])
def test_listed_record_is_dropped_once_its_key_is_stolen(network: Network, is_stolen: bool) -> None:
    """RECOVER-2."""
    core = network.peers["core"]
    record = forge_record(core.address, options=SharedOptions(on=core.address))
    message = TaskState(task=record, epoch="e" * 26, is_recalled=True)
    queue_forged_item(network.peers["scout"], "core", message)
    network.run_rounds(2)
    listed = list_lost_tasks(core)
    assert listed
    network.rekey("scout", "compromised" if is_stolen else "retired")
    network.run_rounds(2)
    assert list_lost_tasks(core) == ([] if is_stolen else listed)
    assert any("lost_tasks" in key for key in network.problem_keys("core")) != is_stolen
    with pytest.raises(UsageError) if is_stolen else nullcontext():
        recovery.recover_tasks(core, listed, "")
    assert homes.has_task(core, record.id) != is_stolen


def test_invented_task_never_runs_on_its_alleged_submitter(network: Network) -> None:
    """RECOVER-2."""
    core, scout = network.peers["core"], network.peers["scout"]
    options = SharedOptions(on=core.address, on_submitter=True, send_copies=True)
    record = forge_record(core.address, options=options)
    queue_forged_item(scout, "core", TaskState(task=record, epoch="e" * 26, is_recalled=True))
    assert recover(network, "core") == [record.id]
    assignment = forge_assignment(scout, core, submitter=core.address, options=options)
    queue_forged_item(scout, "core", assignment)
    network.run_rounds(2)
    assert run_ready_tasks(core) == []
    assert not homes.get_task(core, record.id).options.send_copies
