"""Tasks and wake-ups that are in flight when a stolen key is replaced or a halt is hidden."""

from __future__ import annotations

import pytest

from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol.governance.documents import KeyState
from soma_registry import layout
from tests.support.governance.stewards import reset_stewards
from tests.support.network import sign_halt
from tests.support.tasks import submit
from tests.support.tasks.network import (
    decide_request,
    dispatch_task,
    forge_assignment,
    forge_submission,
    make_squad_network,
    run_ready_tasks,
)


@pytest.mark.parametrize("old_key_state", ["compromised", "retired"])
@pytest.mark.parametrize("is_halted", [False, True])
@pytest.mark.parametrize("forge", [forge_assignment, forge_submission])
def test_task_signed_with_a_replaced_key_runs_unless_that_key_was_stolen(
    forge, is_halted: bool, old_key_state: KeyState
) -> None:
    """TEAM-37: a halted peer stores the task, and processes it after the recovery."""
    network = make_squad_network("core", "scout")
    scout = network.peers["scout"]
    network.send("core", "scout", forge(network.peers["core"], scout))
    if is_halted:
        sign_halt(network.signing, "*", "theft")
    network.tick("scout")
    network.rekey("core", old_key_state)
    if is_halted:
        network.resume_all()
    network.tick("scout")
    assert run_ready_tasks(scout) == (["make"] if old_key_state == "retired" else [])


def test_task_under_the_new_key_is_not_cancelled_with_those_of_the_thief() -> None:
    """TEAM-37."""
    network = make_squad_network("core", "scout")
    scout = network.peers["scout"]
    network.send("core", "scout", forge_submission(network.peers["core"], scout))
    network.tick("scout")
    network.rekey("core", "compromised")
    network.tick("core")
    dispatch_task(network, "honest", on="scout")
    assert run_ready_tasks(scout) == ["honest"]


@pytest.mark.integration
def test_approval_that_a_reset_voids_has_to_be_given_again() -> None:
    """TEAM-38."""
    network = make_squad_network()
    scout = network.peers["scout"]

    def approve() -> None:
        network.run_rounds(2)
        rows = list_signed_approvals(network.peers["kay"])
        (request,) = [row for row in rows if row.state == "open" and row.id not in seen]
        seen.add(request.id)
        decide_request(network, request.id)
        network.run_rounds(2)

    seen: set[str] = set()
    dispatch_task(network, "make", on="scout")
    approve()
    reset_stewards(network.signing)
    network.run_rounds()
    assert run_ready_tasks(scout) == []
    approve()
    assert run_ready_tasks(scout) == ["make"]


def test_no_task_starts_while_a_halt_is_known_to_be_hidden() -> None:
    """HALT-7."""
    network = make_squad_network("core", "scout")
    scout = network.peers["scout"]
    submit.add_task(scout, "make")
    halt = sign_halt(network.signing, "*", "theft")
    network.tick("core")
    network.memory.remove(layout.document_path(halt.type, halt.number, halt.hash))
    network.tick("scout")
    assert run_ready_tasks(scout) == []
