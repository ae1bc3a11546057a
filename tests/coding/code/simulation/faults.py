"""The faults that only affect tasks."""

from __future__ import annotations

from peer.bus.mail.updates import send_update
from peer.coding.tasks.replication.standby import combine_messages
from peer.coding.tasks.storage.standby import StandbyEntry, StandbyStore
from peer.coding.tasks.wire.task_messages import Assigner, TaskEvent, TaskState
from peer.home.local_peer import LocalPeer
from soma_protocol import DAY_MS
from soma_protocol.messages import Body
from soma_protocol.records import replace
from tests.coding.code.simulation.state import TaskLedger
from tests.simulation.simulator.faults import register_fault
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World

DOWN_ROUNDS = 6  # Two leases.


@register_fault("tight-budget")
def inject_tight_budget(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Limit the cost of each task or plan, until the quiet phase.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    ledger = world[TaskLedger]
    if not world.user_name or ledger.predecessors or ledger.budget:
        return None
    dollars = rng.choice((1, 2, 4, 8, 50))
    if world.make_rng("task budget").roll_permille(333):
        ledger.task_budget = dollars * 200_000
        return f"each task may cost ${dollars / 5}"
    ledger.plan_budget = dollars * 1_000_000
    return f"each plan may cost ${dollars}"


@register_fault("server-down")
def inject_server_down(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Turn a machine off for just long enough to be replaced, and describe that."""
    _power_off(world, instance, DOWN_ROUNDS * world.every_ms)
    return f"off for {DOWN_ROUNDS} rounds"


@register_fault("off-all-night")
def inject_off_all_night(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Turn a machine off until the quiet phase, and describe that."""
    _power_off(world, instance, 30 * DAY_MS)
    return "off until the morning"


def _power_off(world: World, instance: Instance, duration_ms: int) -> None:
    instance.kill_processes()
    instance.powered_on = False
    world.schedule_recovery(duration_ms, lambda: setattr(instance, "powered_on", True))


@register_fault("forged-task")
def inject_forged_task(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Let a standby send all members a message that only another role may write.

    Returns:
        A description of the fault, or None if the peer stands by for no task.
    """
    entries = instance.home[StandbyStore].list_active()
    if not entries:
        return None

    def send_forgery() -> None:
        peer = instance.get_local()
        body = rng.choice(_list_forgeries(peer, rng.choice(entries)))
        with peer.home.transaction():
            for name in sorted(world.instances.keys() - {peer.name}):
                send_update(peer, peer.full_address(name), body)
        world.totals["forged_task_messages"] += 1

    world.run_operation(instance, "forge", send_forgery)
    return "forged a message about a task"


def _list_forgeries(peer: LocalPeer, entry: StandbyEntry) -> list[Body]:
    """Return commands, results, records and announcements in the terms of other peers."""
    submission = combine_messages(peer, entry)
    record = replace(
        submission.task, term=entry.term, revision=10_000, state="done", result="forged"
    )
    later_term = entry.term + len(entry.succession.ranks)
    event = TaskEvent(
        task=record.id, term=entry.term, attempt=record.attempt, action="move", seq=100
    )
    data = {"submitter": entry.submitter, "coordinator": peer.address}
    stranger = Assigner(peer.full_address("stranger"), 1)
    return [
        *(replace(event, action=action) for action in ("cancel", "retry", "accept", "merged")),
        replace(event, action="result", attempt=1_000, text="forged"),
        replace(event, action="result", text="forged", assigner=stranger),
        replace(event, term=later_term, data=data),
        replace(event, term=later_term, data=data, succession=entry.succession),
        replace(submission, task=record, batch=None),
        TaskState(task=record, epoch=peer.home.state.epoch, is_checkpoint=True),
        TaskState(task=replace(record, term=later_term), epoch=peer.home.state.epoch),
    ]
