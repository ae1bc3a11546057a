"""Steward actions as faults: halts, crashed signing commands and approval policies."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from soma_protocol.governance.documents import Rule
from tests.simulation.simulator.faults import register_fault
from tests.simulation.simulator.faults.files import draw_duration_ms
from tests.simulation.simulator.faults.machines import make_kill_action
from tests.simulation.simulator.faults.membership import is_admitted, lift_halts
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World


@register_fault("halt")
def inject_halt(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the steward halt one peer or all peers, and resume them after a while.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    scope = rng.choice((f"{instance.name}@{world.cluster}",) * 3 + (world.cluster, "*"))
    if not world.steward.halt(scope):
        return None
    world.schedule_recovery(draw_duration_ms(world, rng), lambda: lift_halts(world, scope))
    return f"{scope} is halted"


@register_fault("halt-again")
def inject_overlapping_halts(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the steward sign overlapping halts and lift them in any order, some repeatedly.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    other = rng.choice([member.name for member in world.list_members()])
    scopes = ["*", world.cluster, f"{instance.name}@{world.cluster}", f"{other}@{world.cluster}"]
    chosen = [rng.choice(scopes) for _ in range(2 + rng.randrange(3))]
    if not world.steward.halt(chosen[0]):
        return None
    for scope in chosen[1:]:
        world.schedule(draw_duration_ms(world, rng, 3), partial(world.steward.halt, scope))
    for scope in chosen[:-1]:
        world.schedule(draw_duration_ms(world, rng, 5), partial(world.steward.resume, scope))
    world.schedule_recovery(
        5 * world.every_ms + draw_duration_ms(world, rng, 3), lambda: lift_halts(world, "*")
    )
    return f"halts of {', '.join(chosen)}"


# The steps at which a steward command can crash. Reads are omitted because they change nothing.
CRASH_POINTS = (("before", "place"), ("after", "place"), ("before", "keep"), ("after", "keep"))


@register_fault("half-signed")
def inject_steward_crash(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Crash a steward command while its document is half written or not yet archived.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    waiting = [member for member in world.list_members() if not is_admitted(member)]
    if waiting and rng.roll_permille(700):
        return _crash_during_admission(world, rng, rng.choice(waiting))
    scope = rng.choice(
        (f"{instance.name}@{world.cluster}", f"{instance.name}@{world.cluster}", "*")
    )
    if rng.roll_permille(500):
        return _crash_during_halt(world, rng, scope)
    return _crash_during_resume(world, rng, scope)


def _crash_during_admission(world: World, rng: SeededRng, instance: Instance) -> str | None:
    def admit() -> bool:
        return world.steward.admit(instance.name, instance.signer, reuse=instance.reuses_name)

    crash = run_with_crash(world, rng, admit)
    # No retry is scheduled here, because a peer that is not admitted asks again.
    return crash and f"the admission of {instance.name} {crash}"


def _crash_during_halt(world: World, rng: SeededRng, scope: str) -> str | None:
    crash = run_with_crash(world, rng, lambda: world.steward.halt(scope))
    if crash is None:
        return None
    if rng.roll_permille(700):  # Otherwise the steward no longer needs the halt.
        world.schedule(draw_duration_ms(world, rng, 2), lambda: world.steward.halt(scope))
    world.schedule_recovery(
        2 * world.every_ms + draw_duration_ms(world, rng), lambda: lift_halts(world, scope)
    )
    return f"the halt of {scope} {crash}"


def _crash_during_resume(world: World, rng: SeededRng, scope: str) -> str | None:
    if not world.steward.halt(scope):
        return None
    crash_rng = rng.fork("end")
    world.schedule(
        draw_duration_ms(world, rng, 2),
        lambda: run_with_crash(world, crash_rng, lambda: world.steward.resume(scope)),
    )
    world.schedule_recovery(
        2 * world.every_ms + draw_duration_ms(world, rng), lambda: lift_halts(world, scope)
    )
    return f"{scope} is halted, and the resume command crashes"


def run_with_crash(
    world: World, rng: SeededRng, command: Callable[[], object], *, skipped: int = 0
) -> str | None:
    """Crash a steward command at a random point; return None if it never reaches that point.

    The command first passes the point `skipped` times.
    """
    crash_point = rng.choice(CRASH_POINTS)
    kill = make_kill_action(world, world.steward.view, torn=rng.roll_permille(500))
    reached = []

    def step(phase: str, op: str, path: str, data: bytes) -> None:
        if (phase, op) == crash_point:
            reached.append(path)
            if len(reached) > skipped:
                kill(phase, op, path, data)

    with world.steward.observe_steps(step):
        command()
    return f"crashed {' '.join(crash_point)} {reached[skipped]}" if reached[skipped:] else None


APPROVAL_POLICIES = (
    (Rule(effect="send", kind="note", verdict="approve"),),
    (Rule(effect="publish", kind="insight", verdict="approve"),),
    (Rule(effect="send", kind="answer", verdict="approve"),),
    (
        Rule(effect="send", verdict="approve"),
        Rule(effect="publish", verdict="approve"),
    ),
)


@register_fault("asked")
def inject_approval_policy(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Sign a charter that requires steward approval for messages; decisions may come late.

    A later charter drops the requirement. Requests that are already open still need a decision.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    rules = rng.choice(APPROVAL_POLICIES)
    if not world.steward.amend_charter(policy=rules):
        return None
    world.schedule_recovery(
        world.every_ms + draw_duration_ms(world, rng, 8),
        lambda: world.steward.amend_charter(policy=()),
    )
    return ", ".join(f"{rule.effect} {rule.kind}: {rule.verdict}" for rule in rules)
