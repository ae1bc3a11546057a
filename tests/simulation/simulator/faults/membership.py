"""Membership events, interrupted commands and interleaved operations."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.home.storage import state_keys
from peer.membership import join
from soma_protocol import canonical, wire
from soma_protocol.effect import Effect, Publish, Send
from soma_protocol.governance.documents import ORDER, Order, find_active_halts, scope_contains
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import Answer, Note, Question
from tests.simulation.simulator.drive import DRIVE_LAGS
from tests.simulation.simulator.faults import MIN_HONEST_PEERS, NEWCOMERS, register_fault
from tests.simulation.simulator.faults.files import draw_duration_ms
from tests.simulation.simulator.faults.machines import (
    make_kill_action,
    make_power_cut_action,
    run_during_send,
)
from tests.simulation.simulator.instance import Instance, StepAction
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World


def lift_halts(world: World, scope: str) -> bool:
    """Make the steward lift every halt within a scope; return whether none remains."""
    if world.steward.resume(scope):
        return True
    orders: dict[str, Order] = {}
    for data in world.ledger.signed.values():  # This includes orders deleted from the drive.
        value = canonical.decode(data)
        if value["signed"]["type"] == ORDER:
            orders[value["head"]["signed"]["hash"]] = wire.trusted(Order, value["signed"])
    return not any(scope_contains(scope, halt.scope) for halt in find_active_halts(orders).values())


def can_leave(world: World, instance: Instance) -> bool:
    """Return whether an admitted honest peer can leave while enough others remain."""
    if (
        not (instance.is_member and instance.honest and is_admitted(instance))
        or instance.name in world.clones
    ):
        return False
    return len(world.list_live_members()) > MIN_HONEST_PEERS


def leave_network(world: World, instance: Instance) -> bool:
    """Run `peer member leave` for a peer; return False if a drive error or a crash prevented it."""
    world.run_operation(instance, "leave", lambda: join.leave_network(instance.get_local()))
    if not instance.home.state.get(state_keys.HAS_LEFT):
        return False
    instance.is_member = False
    instance.kill_processes()
    return True


def try_admit(world: World, instance: Instance) -> object:
    """Make the steward admit a peer; return False if this must be retried later.

    If the peer's join crashed or its card (the file with its name and key) was replaced, the peer
    joins again first.
    """
    if world.instances.get(instance.name) is not instance or instance.home.state.get(
        state_keys.HAS_LEFT
    ):
        return True
    if instance.is_member and world.steward.admit(
        instance.name, instance.signer, reuse=instance.reuses_name
    ):
        return True
    joined = world.join_network(instance)
    return joined and world.steward.admit(
        instance.name, instance.signer, reuse=instance.reuses_name
    )


def is_admitted(instance: Instance) -> bool:
    """Return whether a peer has written a heartbeat, which it does only once admitted."""
    return instance.home.state.get(state_keys.HEARTBEAT_SEQ) > 0


JOIN_CRASH_PERMILLE = 200  # The share of joins that crash.
COMMAND_STEPS = {"repair": 12, "join": 11, "goodbye": 7}  # Approximate step counts.


def defer_until_commit(instance: Instance, phase: str, action: StepAction) -> StepAction:
    """Wrap a fault, such as a kill, so that it occurs at the peer's next database commit.

    Args:
        instance: The peer in whose slot the fault occurs.
        phase: "commit" to run just before the commit, or "committed" to run just after it.
        action: The action to defer.
    """

    def wait(current_phase: str, op: str, path: str, data: bytes) -> None:
        if current_phase == phase:
            action(current_phase, op, path, data)
        else:
            instance.arm_action(instance.steps + 1, wait)

    return wait


@contextmanager
def crash_during_command(
    world: World, instance: Instance, rng: SeededRng, command: str
) -> Iterator[str]:
    """Crash the command run inside this context at a random step, unless it finishes first.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        command: The key of the command in `COMMAND_STEPS`.

    Yields:
        A description of the crash.
    """
    step = 1 + rng.randrange(COMMAND_STEPS[command])
    is_power_cut = rng.roll_permille(350)
    cause = "power cut" if is_power_cut else "killed"
    with instance.suspend_armed_actions():
        instance.power_cut_armed = is_power_cut
        torn = rng.roll_permille(300)
        crash = (
            make_power_cut_action(world, instance)
            if is_power_cut
            else make_kill_action(world, instance.view, torn=torn)
        )
        if rng.roll_permille(400):
            phase = rng.choice(("commit", "committed"))
            instance.arm_action(1, defer_until_commit(instance, phase, crash))
            yield f"{cause} just {'before' if phase == 'commit' else 'after'} a database commit"
        else:
            instance.arm_action(step, crash)
            yield f"{cause} at step {step}"


def maybe_retry_command(
    world: World, instance: Instance, rng: SeededRng, command: Callable[[], object]
) -> str:
    """Retry a crashed command immediately, later or never, as an operator might.

    An operator may never retry because the command appeared to have finished.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        command: Runs the command again.

    Returns:
        A description of the choice.
    """
    timing = rng.choice(("immediately", "later", "never"))

    def try_again() -> None:
        if (
            world.instances.get(instance.name) is instance
            and instance.powered_on
            and instance.name not in world.clones
        ):
            command()

    if timing == "immediately":
        with instance.suspend_armed_actions():
            try_again()
    elif timing == "later":
        world.schedule(draw_duration_ms(world, rng, 3), try_again)
    return f"tried again {timing}"


def join_with_possible_crash(world: World, instance: Instance, rng: SeededRng) -> bool:
    """Run `peer join`, sometimes crashing it so that the peer is not yet a member.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        False if a drive error prevented the join.
    """
    if not rng.roll_permille(JOIN_CRASH_PERMILLE):
        return world.join_network(instance)
    with crash_during_command(world, instance, rng, "join"):
        joined = world.join_network(instance)
    if joined or instance.failure != "killed":
        return joined
    instance.is_member = False
    return True


@register_fault("join")
def inject_join(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a new peer join; the steward admits it after a while.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    name = next((name for name in NEWCOMERS if name not in world.instances), None)
    if name is None:
        return None
    newcomer = world.create_instance(name)
    newcomer.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
    newcomer.view.store = instance.view.store
    if not join_with_possible_crash(world, newcomer, rng.fork("enter")):
        world.drive.views.pop(newcomer.view.owner)
        return None
    world.instances[name] = newcomer
    world.schedule_recovery(draw_duration_ms(world, rng), lambda: try_admit(world, newcomer))
    return f"{name} asks to be admitted{'' if newcomer.is_member else ', but crashes'}"


@register_fault("leave")
def inject_leave(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a peer leave the network, as long as at least three honest peers remain.

    If the drive rejects the final heartbeat, the peer stays.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if not can_leave(world, instance):
        return None
    with instance.suspend_armed_actions():
        return "left the network" if leave_network(world, instance) else None


@register_fault("rejoin")
def inject_rejoin(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a peer that left rejoin with its old home and key.

    No steward is needed, because the roster still lists the peer.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    departed = [
        member
        for _, member in sorted(world.instances.items())
        if not member.is_member and member.powered_on
    ]
    if not departed:
        return None
    returning = rng.choice(departed)
    if not join_with_possible_crash(world, returning, rng.fork("enter")):
        return None
    if returning.is_member:
        return f"{returning.name} rejoined"

    def retry_join() -> object:
        is_pending = world.instances.get(returning.name) is returning and not returning.is_member
        return not is_pending or world.join_network(returning)

    world.schedule_recovery(draw_duration_ms(world, rng), retry_join)
    return f"{returning.name} crashed while rejoining"


MAX_NAME_REUSES = 2


@register_fault("new-holder")
def inject_name_reuse(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Replace a lost machine with a new peer that reuses its name under a new key.

    `admit --reuse` marks the old key as compromised. Messages from the old home that no recipient
    has stored are lost, and are refused from then on. Messages to the old holder need not reach the
    new one, but all later messages must.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    reuse_count = sum(member.reuses_name for member in world.instances.values())
    is_ineligible = (
        instance.name in world.clones or not instance.honest or not is_admitted(instance)
    )
    if is_ineligible or reuse_count >= MAX_NAME_REUSES or world.drive.partitions:
        return None
    successor = world.create_instance(instance.name, "holder", world.round)
    successor.reuses_name = True
    successor.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
    if not join_with_possible_crash(world, successor, rng.fork("enter")):
        world.drive.views.pop(successor.view.owner)
        return None
    instance.powered_on = instance.is_member = False
    instance.kill_processes()
    world.drive.views.pop(instance.view.owner, None)
    world.instances[instance.name] = successor
    world.ledger.waive_lost_messages(instance.name, ())
    world.ledger.waive_messages_to(instance.name)
    world.schedule_recovery(draw_duration_ms(world, rng), lambda: try_admit(world, successor))
    return (
        f"{instance.name} is replaced by a new peer with the same "
        f"name{'' if successor.is_member else ', once it has joined'}"
    )


@register_fault("half-done")
def inject_interrupted_command(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Crash a repair, join or leave partway; the operator may or may not retry it.

    The peer need not have required the command, because repairing or joining again is harmless.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.name in world.clones or not instance.honest:
        return None
    command_name = rng.choice(("repair", "repair", "join", "goodbye"))
    if command_name == "goodbye" and not can_leave(world, instance):
        return None
    command = _make_command(world, instance, command_name)
    with crash_during_command(world, instance, rng, command_name) as crash:
        command()
    if instance.failure != "killed":
        return f"{command_name} completed"
    return f"{command_name} crashed, {crash}; {maybe_retry_command(world, instance, rng, command)}"


def _make_command(world: World, instance: Instance, command_name: str) -> Callable[[], object]:
    if command_name == "repair":
        return lambda: world.repair(instance)
    if command_name == "join":
        return lambda: instance.is_member and world.join_network(instance)
    return lambda: can_leave(world, instance) and leave_network(world, instance)


@register_fault("interleave")
def inject_interleaving(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Let a neighbour, a second process or the steward act in the middle of a tick or send.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    send_rng = rng.fork("send")
    if send_rng.roll_permille(200):
        text, action = _choose_concurrent_action(world, instance, send_rng)
        timing = run_during_send(world, instance, send_rng, _defer_until_idle(instance, action))
        return timing and f"{text} {timing}"
    descriptions = []
    for number in range(1 + rng.randrange(3)):
        action_rng = rng.fork(number)
        text, action = _choose_concurrent_action(world, instance, action_rng)
        step = 1 + action_rng.randrange(instance.expected_steps)
        instance.arm_action(step, _defer_until_idle(instance, action))
        descriptions.append(f"{text} at step {step}")
    return ", ".join(descriptions)


def _defer_until_idle(instance: Instance, action: Callable[[], object]) -> StepAction:
    """Wrap an action so that it waits for a step outside transactions and nested processes."""

    def run_when_idle(phase: str, op: str, path: str, data: bytes) -> None:
        if instance.database.has_open_transaction or instance.running_processes != 1:
            instance.arm_action(instance.steps + 1, run_when_idle)
        else:
            action()

    return run_when_idle


def _choose_concurrent_action(
    world: World, instance: Instance, rng: SeededRng
) -> tuple[str, Callable[[], object]]:
    """Return a description and a callable for a random concurrent tick, send or steward action."""
    others = [
        member for member in world.list_members() if member is not instance and member.powered_on
    ]
    others += [member for _, member in sorted(world.clones.items())]
    variant = rng.randrange(12)
    if variant < 4 or not others:
        to = [member.name for member in world.list_members() if member.name != instance.name]
        return "it also sends", lambda: _send_concurrently(world, instance, to, rng)
    if variant >= 10:
        return _choose_steward_action(world, instance, rng.fork("steward"))
    other = rng.choice(others)
    if variant < 8:
        return f"{_describe_instance(world, other)} ticks", lambda: _tick_if_idle(world, other)
    return f"{_describe_instance(world, other)} sends", lambda: _send_concurrently(
        world, other, [instance.name], rng
    )


def _choose_steward_action(
    world: World, instance: Instance, rng: SeededRng
) -> tuple[str, Callable[[], object]]:
    waiting = [member for member in world.list_members() if not is_admitted(member)]
    if waiting and rng.roll_permille(600):
        member = instance if instance in waiting else rng.choice(waiting)
        return f"the steward admits {member.name}", lambda: _admit_if_present(world, member)
    scope = rng.choice((f"{instance.name}@{world.cluster}", "*"))
    if rng.roll_permille(500) and world.steward.halt(scope):
        world.schedule_recovery(2 * world.every_ms, lambda: lift_halts(world, scope))
        return f"the steward lifts the halt of {scope}", lambda: world.steward.resume(scope)
    return f"the steward halts {scope}", lambda: _halt_temporarily(world, scope)


def _describe_instance(world: World, instance: Instance) -> str:
    return (
        f"a clone of {instance.name}"
        if world.clones.get(instance.name) is instance
        else instance.name
    )


def _tick_if_idle(world: World, other: Instance) -> None:
    if other.running_processes == 0 and other.powered_on and other.is_member:
        world.tick(other)


def _send_concurrently(world: World, instance: Instance, to: list[str], rng: SeededRng) -> None:
    recipient = rng.choice(["all", *to])
    if recipient == instance.name or (
        instance.running_processes and instance.database.has_open_transaction
    ):
        return
    failure = instance.failure
    report = instance.report
    text = f"meanwhile {instance.name} {world.now_ms}"
    world.send_message(instance, [recipient], Note(text=text))
    instance.failure = failure
    instance.report = report


def _admit_if_present(world: World, instance: Instance) -> None:
    if world.instances.get(instance.name) is instance and instance.is_member:
        world.steward.admit(instance.name, instance.signer, reuse=instance.reuses_name)


def _halt_temporarily(world: World, scope: str) -> None:
    if world.steward.halt(scope):
        world.schedule_recovery(2 * world.every_ms, lambda: lift_halts(world, scope))


@register_fault("talkative")
def inject_chatty_handlers(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Install handlers that answer every item and ask all peers a follow-up question.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.has_custom_handlers or not instance.honest:
        return None

    def reply_to_everything(received: Received, view: HandlerView) -> list[Effect]:
        others = [
            member.identity.address
            for member in world.list_honest_members()
            if member is not instance
        ]
        return [
            Send(to=received.item.head.author, body=Answer(text="so it is")),
            Publish(body=Question(text="and what do you all say?")),
            *(Send(to=to, body=Question(text="and what do you say?")) for to in others),
        ]

    instance.add_custom_handler(reply_to_everything)
    return "replies to every item"
