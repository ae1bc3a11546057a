"""Held tasks and items are evaluated again when their cause changes (ASK-9, ASK-18)."""

from __future__ import annotations

import pytest

from peer.bus.mail.publication import extend_superseded
from peer.bus.mail.replies import retract_item
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.worker.loop import run_slot
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.mailbox import list_signed_approvals
from peer.trust.approvals.signed import advance_approvals
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import NotFoundError, SomaError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Escalation, Note
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network, make_insight
from tests.support.tasks.network import (
    ALLOW_NOOP,
    decide_request,
    dispatch_task,
    get_outcome,
    make_governed_network,
    make_run_rule,
    make_squad_network,
    run_ready_tasks,
)
from tests.support.tasks.submit import add_task

HOLD_INSIGHTS = Rule(effect="publish", kind="insight", verdict="approve")


def list_states(network: Network) -> list[str]:
    """Let the peers tick, and return the states of the requests that the steward has received."""
    network.run_rounds(3)
    return [row.state for row in list_signed_approvals(network.peers["kay"])]


def set_squad(network: Network, *names: str) -> None:
    network.roles = dict.fromkeys(names, ("squad/dev",))
    network.sign_roster(network.members())


def set_shell(peer: LocalPeer, value: str) -> None:
    peer.settings = peer.settings.override({"work.shell": value})


def hold_insight() -> tuple[Network, str]:
    network = make_governed_network(HOLD_INSIGHTS)
    item_id = network.send("core", "all", make_insight("copper conducts")).ids[0]
    assert list_states(network) == ["open"]
    return network, item_id


def is_published(network: Network, item_id: str) -> bool:
    try:
        homes.get_message(network.peers["scout"], item_id)
    except NotFoundError:
        return False
    return True


@pytest.mark.costly
@pytest.mark.parametrize("destination", [{"on": "scout"}, {"squad": "dev"}])
@pytest.mark.parametrize("is_denied", [False, True])
def test_new_squad_starts_a_held_task_unless_it_was_denied(
    destination: dict[str, str], is_denied: bool
) -> None:
    network = make_squad_network("scout")
    task = dispatch_task(network, "look", **destination)
    assert list_states(network) == ["open"]
    if is_denied:
        decide_request(network, list_signed_approvals(network.peers["kay"])[0].id, approve=False)
    set_squad(network, "core", "scout")
    assert list_states(network) == ["denied" if is_denied else "withdrawn"]
    assert run_ready_tasks(network.peers["scout"]) == ([] if is_denied else ["look"])
    network.run_rounds(2)
    assert get_outcome(network, task)[0] == ("failed" if is_denied else "done")


@pytest.mark.costly
def test_removed_squad_holds_a_queued_task() -> None:
    network = make_squad_network("core", "scout")
    dispatch_task(network, "look", on="scout")
    set_squad(network)
    network.run_rounds()
    assert not run_ready_tasks(network.peers["scout"])
    assert list_states(network) == ["open"]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("verdict", "state"), [("allowed", "open"), ("approve", "waiting"), ("forbidden", "failed")]
)
def test_new_charter_decides_a_held_task(verdict: str, state: str) -> None:
    network = make_governed_network(make_run_rule("agent", "approve"))
    task = add_task(network.peers["core"], "look")
    network.sign_charter(make_run_rule("agent", verdict))
    assert list_states(network) == ["open" if verdict == "approve" else "withdrawn"]
    assert get_outcome(network, task)[0] == state


@pytest.mark.costly
@pytest.mark.parametrize("state", ["failed", "cancelled"])
def test_disabling_or_cancelling_a_shell_task_closes_its_request(state: str) -> None:
    network = make_squad_network("core", "scout", work_shell="yes")
    task = dispatch_task(network, "make", "shell", on="scout")
    assert list_states(network) == ["open"]
    if state == "failed":
        set_shell(network.peers["scout"], "no")
    else:
        submit_command(network.peers["core"], task, "cancel")
    assert list_states(network) == ["withdrawn"]
    assert get_outcome(network, task)[0] == state


@pytest.mark.costly
@pytest.mark.parametrize("worker", ["core", "scout"])
def test_declined_task_waits_until_its_workers_conditions_change(worker: str) -> None:
    network = make_squad_network(worker)
    network.roles = {
        name: (*network.roles.get(name, ()), "squad/all") for name in ("core", "scout")
    }
    network.sign_roster(network.members())
    network.run_rounds(3)
    peer = network.peers[worker]
    task = dispatch_task(network, "look", squad="dev")
    declined = AttemptOutcome(error="no sandbox", retry_at_ms=peer.clock.wall_ms() + DAY_MS)
    for _ in range(2):
        run_slot(peer, 0, lambda peer, task: declined)
        network.run_rounds(2, hours=0.001)
    assert homes.get_task(network.peers["core"], task.id).state == "waiting"
    assert not run_ready_tasks(peer)
    set_shell(peer, "yes")
    network.run_rounds(2, hours=0.001)
    assert run_ready_tasks(peer) == ["look"]


@pytest.mark.costly
def test_retraction_closes_the_stewards_request_and_action_item() -> None:
    network, item_id = hold_insight()
    retract_item(network.peers["core"], item_id, "")
    assert list_states(network) == ["withdrawn"]
    assert not list_action_items(network.peers["kay"])
    with pytest.raises(SomaError):
        decide_request(network, item_id)


@pytest.mark.costly
def test_another_peer_cannot_withdraw_a_request() -> None:
    network, item_id = hold_insight()
    body = Escalation(key=f"request:all:{item_id}", text="withdrawn", resolved=True)
    network.send("scout", "kay", body)
    assert list_states(network) == ["open"]


@pytest.mark.costly
@pytest.mark.parametrize("is_denied", [False, True])
def test_relaxed_charter_publishes_a_held_insight_unless_it_was_denied(is_denied: bool) -> None:
    network, item_id = hold_insight()
    if is_denied:
        decide_request(network, item_id, approve=False)
    network.sign_charter(ALLOW_NOOP)
    assert list_states(network) == ["denied" if is_denied else "withdrawn"]
    assert is_published(network, item_id) != is_denied


@pytest.mark.costly
def test_released_item_is_held_again_if_the_charter_tightens_before_it_is_sent() -> None:
    network, item_id = hold_insight()
    core = network.peers["core"]
    network.sign_charter(ALLOW_NOOP)
    core.last_polled_ms.clear()
    refresh_documents(core)
    advance_approvals(core)
    assert homes.list_approvals(core)[0].state == "withdrawn"
    network.sign_charter(HOLD_INSIGHTS)
    assert list_states(network) == ["open"]
    assert not is_published(network, item_id)


@pytest.mark.costly
def test_superseded_insight_is_not_published_by_a_late_approval() -> None:
    network, first = hold_insight()
    decide_request(network, first)
    network.run_rounds()
    second = network.send("core", "all", replace(make_insight("b"), supersedes=(first,))).ids[0]
    network.run_rounds()
    superseded = extend_superseded(network.peers["core"], [second])
    assert superseded == (second, first)
    network.send("core", "all", replace(make_insight("c"), supersedes=superseded))
    decide_request(network, second)
    assert list_states(network) == ["approved", "withdrawn", "open"]
    assert not is_published(network, second)


@pytest.mark.costly
@pytest.mark.parametrize("name", ["core", "scout"])
def test_removing_the_author_or_the_recipient_closes_a_request(name: str) -> None:
    network = make_governed_network(Rule(effect="send", kind="note", verdict="approve"))
    network.send("core", "scout", Note(text="hello"))
    assert list_states(network) == ["open"]
    network.sign_roster({other: keys for other, keys in network.members().items() if other != name})
    assert list_states(network) == ["withdrawn"]
