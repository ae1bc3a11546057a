"""Steward actions as faults: halts, crashed signing commands, approval policies and votes."""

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
from peer.voting.publishing import cast_vote, publish_proposal
from soma_protocol import DAY_MS
from soma_protocol.errors import ShareError, SomaError
from soma_protocol.governance.documents import Budget, Rule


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
        Rule(effect="publish", kind="question", verdict="notice"),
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


VOTE_KEYS = ("pace", "topic")
VOTE_VALUES = ("slow", "fast", "none")
YES_VOTE_PERMILLE = 800
RIVAL_PROPOSAL_PERMILLE = 200


@register_fault("vote")
def inject_vote(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a peer propose a value, and let members vote on it.

    If there are two rival proposals, each voter picks one.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    key = rng.choice(VOTE_KEYS)
    if not instance.honest or not is_admitted(instance):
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
        for _ in range(2):  # A second attempt covers voters that had not yet seen the proposal.
            voter_rng = rng.fork(f"{voter.name} {len(world.injected_faults)}")
            world.schedule(
                2 * world.every_ms + draw_duration_ms(world, rng, 4),
                partial(_cast_vote, world, voter, key, voter_rng),
            )
    return f"a vote on setting {key} to {' or '.join(values)}"


def _propose_value(world: World, instance: Instance, key: str, value: str) -> None:
    _run_user_command(
        world,
        instance,
        "propose",
        lambda: publish_proposal(instance.get_local(), key, value),
    )


def _cast_vote(world: World, instance: Instance, key: str, rng: SeededRng) -> None:
    candidates = [
        proposal
        for proposal in proposals.list_proposals(instance.get_local())
        if proposal.key == key
    ]
    if candidates:
        proposal = rng.choice(candidates)
        yes = rng.roll_permille(YES_VOTE_PERMILLE)
        _run_user_command(
            world,
            instance,
            "vote",
            lambda: cast_vote(instance.get_local(), proposal.id, yes),
        )


def _run_user_command(
    world: World, instance: Instance, operation: str, action: Callable[[], object]
) -> None:
    """Run a user's command on an idle peer, recording a refusal instead of failing the run."""
    if (
        world.instances.get(instance.name) is not instance
        or not instance.powered_on
        or not instance.is_member
        or instance.running_processes
    ):
        return

    def run_command() -> None:
        try:
            action()
        except ShareError:
            raise
        except SomaError:
            world.record_reaction(f"may not {operation}")

    world.run_operation(instance, operation, run_command)


@register_fault("tight-budget")
def inject_tight_budget(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Limit the cost of each task or plan, or of all tasks in the charter, until the quiet phase.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    ledger = world.ledger
    if not world.user_name or ledger.predecessors or ledger.budget:
        return None
    dollars = rng.choice((1, 2, 4, 8, 50))
    if world.make_rng("task budget").roll_permille(333):
        ledger.task_budget = dollars * 200_000
        return f"each task may cost ${dollars / 5}"
    budget = Budget(resource="money", amount=dollars * 1_000_000, window_ms=30 * DAY_MS)
    if rng.roll_permille(500) or not world.steward.amend_charter(budgets=(budget,)):
        ledger.plan_budget = budget.amount
        return f"each plan may cost ${dollars}"
    ledger.charter_budget = budget.amount
    world.schedule_recovery(budget.window_ms, lambda: world.steward.amend_charter(budgets=()))
    return f"the charter allows ${dollars}"
