"""What stewards do: halts that overlap or are half signed, charters that ask first, votes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.simulation.faults import register_fault
from peer.simulation.faults.files import draw_duration_ms
from peer.simulation.faults.machines import make_kill_action
from peer.simulation.faults.membership import is_admitted, lift_halts
from peer.simulation.instance import Instance
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from peer.voting import proposals
from soma_protocol.errors import ShareError, SomaError
from soma_protocol.governance.documents import Rule


@register_fault
def inject_halt(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The steward halts one peer, or everybody, and lifts it after a while."""
    scope = rng.choice((f"{instance.name}@{world.cluster}",) * 3 + (world.cluster, "*"))
    if not world.steward.halt(scope):
        return None
    world.schedule_recovery(draw_duration_ms(world, rng), lambda: lift_halts(world, scope))
    return f"{scope} is halted"


@register_fault
def inject_overlapping_halts(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Several halts overlap; some are lifted before the others, or several times over."""
    other = rng.choice([one.name for one in world.list_members()])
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


# Where the command may die: what is only read changes nothing.
CRASH_POINTS = (("before", "place"), ("after", "place"), ("before", "keep"), ("after", "keep"))


@register_fault
def inject_steward_crash(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The steward's command dies in the middle, with a document half placed or not yet kept."""
    waiting = [one for one in world.list_members() if not is_admitted(one)]
    if waiting and rng.roll_permille(700):
        return _crash_during_admission(world, rng, rng.choice(waiting))
    scope = rng.choice(
        (f"{instance.name}@{world.cluster}", f"{instance.name}@{world.cluster}", "*")
    )
    return (_crash_during_halt if rng.roll_permille(500) else _crash_during_resume)(
        world, rng, scope
    )


def _crash_during_admission(world: World, rng: SeededRng, instance: Instance) -> str | None:
    def admit() -> bool:
        return world.steward.admit(instance.name, instance.signer, reuse=instance.reuses_name)

    words = _run_with_crash(world, rng, admit)
    # Whoever is not admitted asks again, and so the same is run once more.
    return words and f"the admission of {instance.name} {words}"


def _crash_during_halt(world: World, rng: SeededRng, scope: str) -> str | None:
    words = _run_with_crash(world, rng, lambda: world.steward.halt(scope))
    if words is None:
        return None
    if rng.roll_permille(700):  # or what it was about is over by then
        world.schedule(draw_duration_ms(world, rng, 2), lambda: world.steward.halt(scope))
    world.schedule_recovery(
        2 * world.every_ms + draw_duration_ms(world, rng), lambda: lift_halts(world, scope)
    )
    return f"the halt of {scope} {words}"


def _crash_during_resume(world: World, rng: SeededRng, scope: str) -> str | None:
    if not world.steward.halt(scope):
        return None
    end = rng.fork("end")
    world.schedule(
        draw_duration_ms(world, rng, 2),
        lambda: _run_with_crash(world, end, lambda: world.steward.resume(scope)),
    )
    world.schedule_recovery(
        2 * world.every_ms + draw_duration_ms(world, rng), lambda: lift_halts(world, scope)
    )
    return f"{scope} is halted, and what lifts it dies"


def _run_with_crash(world: World, rng: SeededRng, command: Callable[[], object]) -> str | None:
    """Run it, and let it die; None where it never came so far."""
    moment = rng.choice(CRASH_POINTS)
    die = make_kill_action(world, world.steward.view, torn=rng.roll_permille(500))
    reached = []

    def step(when: str, op: str, path: str, data: bytes) -> None:
        if (when, op) == moment:
            reached.append(path)
            die(when, op, path, data)

    with world.steward.observe_steps(step):
        command()
    return f"died {' '.join(moment)} {reached[0]}" if reached else None


APPROVAL_POLICIES = (
    (Rule(effect="send", kind="note", verdict="approve"),),
    (Rule(effect="publish", kind="insight", verdict="approve"),),
    (Rule(effect="send", kind="answer", verdict="approve"),),
    (
        Rule(effect="publish", kind="question", verdict="notice"),
        Rule(effect="send", verdict="approve"),
        Rule(effect="publish", verdict="approve"),
    ),
)


@register_fault
def inject_approval_policy(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A charter asks for a steward's yes to what peers write, and that, or a no, may come late.

    Another charter ends that; what was asked for goes on waiting for its answer.
    """
    rules = rng.choice(APPROVAL_POLICIES)
    if not world.steward.amend_charter(policy=rules):
        return None
    world.schedule_recovery(
        world.every_ms + draw_duration_ms(world, rng, 8),
        lambda: world.steward.amend_charter(policy=()),
    )
    return ", ".join(f"{rule.effect} {rule.kind}: {rule.verdict}" for rule in rules)


VOTE_KEYS = ("pace", "topic")
VOTE_VALUES = ("slow", "fast", "none")
YES_VOTE_PERMILLE = 800
RIVAL_PROPOSAL_PERMILLE = 200


@register_fault
def inject_vote(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Somebody proposes a value; members vote, and certify what has enough votes.

    First the charter must let them; of two proposals at a time each voter takes one.
    """
    key = rng.choice(VOTE_KEYS)
    if not instance.honest or not is_admitted(instance) or not world.steward.allow_voting(key):
        return None
    values = (
        rng.sample(VOTE_VALUES, 2)
        if rng.roll_permille(RIVAL_PROPOSAL_PERMILLE)
        else [rng.choice(VOTE_VALUES)]
    )
    for value in values:
        world.schedule(
            draw_duration_ms(world, rng, 2), partial(_propose_value, world, instance, key, value)
        )
    for voter in world.list_honest_members():
        for _ in range(2):  # who did not see the proposal the first time votes the second
            ballot = rng.fork(f"{voter.name} {len(world.injected_faults)}")
            world.schedule(
                2 * world.every_ms + draw_duration_ms(world, rng, 4),
                partial(_cast_vote, world, voter, key, ballot),
            )
    return f"{key} is to be {' or '.join(values)}"


def _propose_value(world: World, instance: Instance, key: str, value: str) -> None:
    _run_user_command(
        world,
        instance,
        "propose",
        lambda: proposals.publish_proposal(instance.get_context(), key, value),
    )


def _cast_vote(world: World, instance: Instance, key: str, rng: SeededRng) -> None:
    open_ = [one for one in proposals.list_proposals(instance.get_context()) if one.key == key]
    if open_:
        one = rng.choice(open_)
        yes = rng.roll_permille(YES_VOTE_PERMILLE)
        _run_user_command(
            world,
            instance,
            "vote",
            lambda: proposals.cast_vote(instance.get_context(), one.id, yes),
        )


def _run_user_command(
    world: World, instance: Instance, operation: str, act: Callable[[], object]
) -> None:
    """A command of its owner; that it is over, or voted on otherwise, is said, and that is all."""
    if (
        world.instances.get(instance.name) is not instance
        or not instance.powered_on
        or not instance.is_member
        or instance.running_processes
    ):
        return

    def tried() -> None:
        try:
            act()
        except ShareError:
            raise
        except SomaError:
            world.record_reaction(f"may not {operation}")

    world.run_operation(instance, operation, tried)
