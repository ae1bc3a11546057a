"""Tests of the number of pushes to a rate-limited shared folder, and of deferred writes."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.bus.delivery import pushes
from peer.bus.mail.send import send_items
from peer.bus.mail.updates import flush_outbox, send_update
from peer.coding.tasks.progress.assess import has_unsent_messages_for
from peer.coding.tasks.wire.task_messages import TaskEvent
from peer.knowledge.insights.feedback import record_feedback
from soma_protocol.errors import ShareError
from soma_protocol.messages import Insight
from tests.support.daemon_loop import MINUTE_MS, LoopHarness
from tests.support.homes import tasks as homes
from tests.support.network import Network, make_network
from tests.support.pushes import PushCounter
from tests.support.tasks.network import make_squad_network, run_ready_tasks, submit_plan_file

TASKS = 5
INBOX = "peers/scout/inbox"


def tick_daemons(network: Network, after_ms: int = 2_000) -> None:
    network.clock.advance(after_ms)
    for name, peer in network.peers.items():
        peer.is_resident = True
        peer.next_tick_ms = 5 * MINUTE_MS
        network.tick_on_current_share(name)


def start_plan(directory: Path, *, is_chained: bool) -> tuple[Network, PushCounter]:
    network = make_squad_network("core", "scout", "librarian", "kay")
    network.roles["core"] = ("squad/dev", "coordinator/dev")
    network.sign_roster(network.members())
    remote = PushCounter(network)
    for _ in range(2):
        tick_daemons(network)
    remote.pushes.clear()
    lines = ['squad = "dev"']
    for number in range(TASKS):
        lines += ["[[task]]", f'name = "t{number}"', f'text = "step {number}"']
        if is_chained and number:
            lines += [f'after = ["t{number - 1}"]', 'on = "scout"']
    (directory / "plan.toml").write_text("\n".join(lines))
    submit_plan_file(network.peers["kay"], str(directory / "plan.toml"))
    return network, remote


def queue_event(network: Network, *, may_wait: bool) -> None:
    core = network.peers["core"]
    address = core.full_address("scout")
    with core.home.transaction():
        event = TaskEvent(task="a" * 26, term=1, action="usage")
        send_update(core, address, event, may_wait=may_wait)
    flush_outbox(core, [address])


@pytest.mark.integration
@pytest.mark.parametrize("is_chained", [False, True])
def test_plan_needs_few_pushes_and_no_handover_waits(tmp_path: Path, is_chained: bool) -> None:
    network, remote = start_plan(tmp_path, is_chained=is_chained)
    for _ in range(TASKS + 2):
        tick_daemons(network)
        for peer in network.peers.values():
            run_ready_tasks(peer)
    assert homes.count_tasks(network.peers["kay"]) == {"done": TASKS}
    assert len(remote.pushes) <= 2 * TASKS + 3, remote.pushes


@pytest.mark.integration
def test_long_tasks_add_only_the_promised_heartbeats(tmp_path: Path) -> None:
    network, remote = start_plan(tmp_path, is_chained=False)
    tick_daemons(network)
    remote.pushes.clear()
    for _ in range(30):
        tick_daemons(network, 20_000)
    names = [name for name, _ in remote.pushes]
    assert sorted(map(names.count, network.peers)) == [1, 1, 1, 10]


def test_deferred_item_stays_unsent_until_a_push_succeeds() -> None:
    """GIT-9."""
    network = make_network()
    remote = PushCounter(network)
    queue_event(network, may_wait=True)
    network.tick_on_current_share("core")
    assert not remote.pushes
    network.clock.advance(pushes.MAX_DEFERRAL_MS)
    remote.is_refusing = True
    with pytest.raises(ShareError):
        network.tick_on_current_share("core")
    assert has_unsent_messages_for(network.peers["core"], "scout")
    remote.is_refusing = False
    network.tick_on_current_share("core")
    assert network.tick_on_current_share("scout").received == 1


def test_deferred_item_does_not_delay_the_repair_of_a_lost_page() -> None:
    network = make_network()
    PushCounter(network)
    queue_event(network, may_wait=False)
    network.memory.remove(*network.list_files(INBOX))
    queue_event(network, may_wait=True)
    network.tick_on_current_share("core")
    assert network.tick_on_current_share("scout").received == 2


def test_daemon_pushes_a_deferred_receipt_at_its_deadline() -> None:
    """GIT-9."""
    network = make_network()
    remote = PushCounter(network)
    harness = LoopHarness(network, "scout")
    harness.run_for(1)
    queue_event(network, may_wait=False)
    remote.pushes.clear()
    harness.run_for(pushes.MAX_DEFERRAL_MS + MINUTE_MS)
    [(_, pushed_ms)] = remote.pushes
    assert pushed_ms >= harness.started_ms + pushes.MAX_DEFERRAL_MS
    assert not network.list_files(INBOX)


def test_receipt_is_pushed_before_the_sender_is_throttled() -> None:
    network = make_network()
    PushCounter(network)
    for _ in range(pushes.MAX_DEFERRED_PAGES):
        queue_event(network, may_wait=False)
    network.tick_on_current_share("scout")
    assert not network.list_files(INBOX)


def test_feedback_travels_with_the_next_urgent_push() -> None:
    network = make_network()
    sent = send_items(network.peers["scout"], ["all"], [Insight(text="Cranes stop in a gale.")])
    network.run_rounds()
    remote = PushCounter(network)
    assert record_feedback(network.peers["core"], sent.ids, [])
    queue_event(network, may_wait=False)
    assert len(remote.pushes) == 1
    assert network.tick_on_current_share("scout").received == 2
