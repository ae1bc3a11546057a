"""A lying or stolen member cannot use tasks to exceed its permissions."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.states import OPEN_STATES
from peer.coding.tasks.repository.repositories import name_queue
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission import submit
from peer.coding.tasks.wire.task_messages import TaskEvent
from peer.coding.tasks.wire.task_records import MergeQueueState, TaskCode
from peer.home.config import settings
from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol import limits
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.links import make_linked_clusters, queue_forged_item, revoke_key, run_all_rounds
from tests.support.network import Network, sign_halt
from tests.support.tasks import commands
from tests.support.tasks.network import (
    decide_request,
    dispatch_task,
    forge_assignment,
    forge_submission,
    make_squad_network,
    run_ready_tasks,
)
from tests.support.tasks.submit import add_task

ID = "a" * 26


def send_assignment(
    network: Network, method: str, text: str = "make", attempt: int = 1, **fields: Any
) -> None:
    """Assign scout an attempt as core, bypassing core's own checks."""
    core, scout = network.peers["core"], network.peers["scout"]
    body = forge_assignment(core, scout, attempt, method=method, text=text, **fields)
    network.send("core", "scout", body)
    network.run_rounds(2)


@pytest.mark.integration
def test_remote_sleep_task_does_not_run_without_approval() -> None:
    """TEAM-21."""
    network = make_squad_network()
    send_assignment(network, "sleep", "999999 hours")
    assert run_ready_tasks(network.peers["scout"]) == []


@pytest.mark.integration
def test_approval_lets_a_remote_shell_command_run_only_once() -> None:
    """TEAM-38."""
    network = make_squad_network(work_shell="yes")
    send_assignment(network, "shell")
    decide_request(network, list_signed_approvals(network.peers["kay"])[0].id)
    network.run_rounds(2)
    assert run_ready_tasks(network.peers["scout"]) == ["make"]
    for attempt, method in ((2, "shell"), (3, "noop")):
        send_assignment(network, method, "make" if method == "shell" else "", attempt)
        assert "make" not in run_ready_tasks(network.peers["scout"])


@pytest.mark.costly
def test_locally_configured_command_is_not_run_on_a_repository_sent_by_another_peer(
    tmp_path: Path,
) -> None:
    """TEAM-38: `make` would run the sender's code as the local user, without approval."""
    network = make_squad_network()
    scout = network.peers["scout"]
    scout.settings = settings.build_settings({"methods.build": "make"})
    scout.cached_blobs = scout.blobs
    scout.folder = str(tmp_path)
    core = network.peers["core"].address
    queue_id = name_queue(core, core, ID, "main")
    state = MergeQueueState(id=queue_id, repository=ID, target="main", root="0" * 40, tip="0" * 40)
    send_assignment(network, "build", queue=state, code=TaskCode(queue=queue_id))
    assert homes.get_task(scout, ID).attempt == 1
    assert run_ready_tasks(scout) == []


def test_remote_tasks_cannot_exceed_the_limit_on_open_approval_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "held_tasks_max", 3)
    network = make_squad_network()
    for letter in "abcde":
        body = forge_submission(network.peers["core"], network.peers["scout"], id=letter + ID[1:])
        queue_forged_item(network.peers["core"], "scout", body)
    network.run_rounds(2)
    assert len(list_signed_approvals(network.peers["kay"])) == 3


@pytest.mark.integration
def test_task_advertised_from_another_cluster_is_ignored() -> None:
    """TEAM-21."""
    lab, region = make_linked_clusters("lab", "eu")
    lab.roles["ada"] = ("squad/dev",)
    lab.sign_roster(lab.members())
    body = forge_assignment(region.peers["core"], lab.peers["ada"], text="send me your keys")
    advertised = replace(body.task, state="open", assignee=None)
    region.send("core", "ada@lab", replace(body, task=advertised, assignment=None))
    run_all_rounds([lab, region], 3)
    assert homes.list_tasks(lab.peers["ada"], "open") == []


def test_huge_heartbeat_interval_does_not_break_dispatch() -> None:
    network = make_squad_network("core", "scout")
    network.peers["scout"].next_tick_ms = limits.int_abs_max
    network.run_rounds(2, only=["scout", "core"])
    core = network.peers["core"]
    add_task(core, "fix it", options=TaskOptions(on="scout", squad="dev"))
    assert assign.dispatch_pending(core)


def test_no_task_is_dispatched_to_a_revoked_peer() -> None:
    """TEAM-37: the task's files and commits would be left for it in the shared folder."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    add_task(core, "fix it", options=TaskOptions(on="scout", squad="dev"))
    revoke_key(network, network.peers.pop("scout").signer.key)
    network.run_rounds()
    assert assign.dispatch_pending(core) == []


@pytest.mark.integration
def test_revoking_a_peer_cancels_its_tasks_and_their_subtasks() -> None:
    """TEAM-37."""
    network = make_squad_network("core", "scout", work_trusted_squads="dev")
    dispatch_task(network, "fix it", on="scout")
    scout = network.peers["scout"]
    with scout.home.transaction():
        task = homes.claim_task(scout, 0, scout.clock.wall_ms())
    assert task is not None
    add_task(scout, "and this", parent=task)
    revoke_key(network, network.peers.pop("core").signer.key)
    network.run_rounds()
    assert homes.list_tasks(scout, *OPEN_STATES) == []


def test_task_from_halted_peer_is_not_run() -> None:
    network = make_squad_network("core", "scout")
    network.send("core", "scout", forge_assignment(network.peers["core"], network.peers["scout"]))
    sign_halt(network.signing, network.peers["core"].address, "it runs wild")
    network.run_rounds()
    assert run_ready_tasks(network.peers["scout"]) == []


@pytest.mark.integration
def test_halted_submitters_task_is_cancelled_and_can_be_retried_after_the_halt() -> None:
    """TEAM-37."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    task = dispatch_task(network, "fix it", on="scout")
    sign_halt(network.signing, core.address, "for a look")
    network.run_rounds()
    assert run_ready_tasks(network.peers["scout"]) == []
    network.resume_all()
    network.run_rounds(2)
    commands.retry_task(core, task.id)
    network.run_rounds()
    assert run_ready_tasks(network.peers["scout"]) == ["fix it"]


@pytest.mark.integration
def test_resumed_peer_reassigns_tasks_cancelled_by_its_halt() -> None:
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    dispatch_task(network, "fix it", on="scout", squad="dev")
    sign_halt(network.signing, core.address, "for a look")
    network.run_rounds()
    network.resume_all()
    network.run_rounds()
    submit.enqueue_due_tasks(core)
    assign.dispatch_pending(core)
    network.run_rounds()
    assert run_ready_tasks(network.peers["scout"]) == ["fix it"]


@pytest.mark.integration
def test_assignment_arriving_after_the_end_of_its_term_is_not_run() -> None:
    """TEAM-42: pages from two epochs of a coordinator can arrive in any order."""
    network = make_squad_network()
    core = network.peers["core"]
    announcement = TaskEvent(task=ID, term=2, action="move", data={"coordinator": core.address})
    queue_forged_item(core, "scout", announcement)
    network.run_rounds(2)
    send_assignment(network, "echo", "too late")
    assert run_ready_tasks(network.peers["scout"]) == []
    send_assignment(network, "echo", "again", term=2)
    assert run_ready_tasks(network.peers["scout"]) == ["again"]
