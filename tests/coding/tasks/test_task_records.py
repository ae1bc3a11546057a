"""The fields of a task that travel between peers, and the codes of its reasons."""

from __future__ import annotations

from typing import Any

import pytest

from peer.coding.tasks.lifecycle import merge_state, transitions
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import ResultMetadata
from peer.coding.tasks.transfer import records
from peer.coding.tasks.wire.task_messages import SharedOptions, TaskRecord
from peer.coding.tasks.wire.tasks import ReasonCode
from soma_protocol import canonical, wire
from tests.support.homes import tasks as homes
from tests.support.network import make_network
from tests.support.tasks.network import dispatch_task, forge_record, make_squad_network, start_task

LOCAL_FIELDS: dict[str, Any] = {
    "options": TaskOptions(repo="/shop", every="* * * * *", no_sandbox=True),
    "origin": TaskOrigin(account="secret", is_planned=True),
    "result_metadata": ResultMetadata(gave_up=True),
}


def test_local_fields_are_left_out_of_a_record() -> None:
    core = make_network("core").peers["core"]
    task = start_task(core)
    sent = wire.dump(records.build_record(core, task._replace(**LOCAL_FIELDS)))
    assert sent == wire.dump(records.build_record(core, task))


def test_local_fields_in_another_peers_record_are_ignored() -> None:
    core = make_network("core").peers["core"]
    forged = canonical.encode(wire.dump(forge_record("scout@lab", **LOCAL_FIELDS)))
    assert b"no_sandbox" in forged
    received = wire.validate(TaskRecord, forged, "ITEM-1")
    with core.home.transaction():
        task = records.add_foreign_task(core, received, "scout@lab")
    assert (task.options, task.origin) == (TaskOptions(), TaskOrigin())
    assert records.get_state_columns(received)["result_metadata"] == ResultMetadata()


@pytest.mark.parametrize("reason_code", ["", "check_blocked"])
def test_task_is_blocked_by_the_code_of_its_reason_and_not_by_its_wording(
    reason_code: ReasonCode,
) -> None:
    core = make_network("core").peers["core"]
    task = start_task(core)
    if reason_code:
        transitions.release_task(core, task, "no sandbox", reason_code=reason_code)
    else:
        transitions.fail_attempt(core, task, "blocked: the proxy refused the request")
    task = homes.get_task(core, task.id)
    assert (task.state, task.is_blocked) == ("waiting", bool(reason_code))
    with core.home.transaction():
        merge_state.postpone_task(core, task, "the disk is full", is_error=True)
    assert not homes.get_task(core, task.id).is_blocked


@pytest.mark.parametrize(
    ("action", "sent", "stored"),
    [
        ("decline", "engines_paused", "engines_paused"),
        ("decline", "check_blocked", ""),
        ("error", "check_blocked", ""),
    ],
)
def test_coordinator_takes_only_a_workers_own_reason_codes(
    action: str, sent: ReasonCode, stored: ReasonCode
) -> None:
    network = make_squad_network("core", "scout")
    core, scout = network.peers["core"], network.peers["scout"]
    task = dispatch_task(network, "fix it", squad="dev", on="scout")
    attempt = homes.get_task(scout, task.id)
    assert transitions.end_assignment(scout, attempt, action, "blocked: no", reason_code=sent)
    network.run_rounds(2, hours=0.001)
    for peer in (core, scout):
        current = homes.get_task(peer, task.id)
        assert "blocked: no" in current.reason
        assert (current.reason_code, current.is_blocked) == (stored, False)


def test_task_without_a_kind_is_a_change() -> None:
    """FORMAT-5."""
    assert wire.trusted(SharedOptions, {"level": "hard"}).kind == "change"
