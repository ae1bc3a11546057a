"""Workers of simulated peers: real tasks and real decisions about them; what agents do is scripted.

An agent is at its task for some rounds. What ends real agents ends it, it may fail or reach its
limit, it uses up tokens, and its result says which attempt it is of. It dies with its peer's
processes. Now and then a person stops a task.
"""

from __future__ import annotations

from dataclasses import dataclass
from io import StringIO

from peer.core.context import Context
from peer.simulation.faults.machines import make_kill_action
from peer.simulation.instance import ENGINE, Instance
from peer.simulation.world import World
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import dispatch, permissions, queue
from peer.worker import loop, rate_limits
from peer.worker.attempt import Attempt, find_work_blocker
from peer.worker.outcome import AttemptOutcome
from peer.worker.select_engine import select_engine
from soma_protocol.tasks import AGENT

SQUAD = "dev"  # everybody who is there from the beginning
POLLS_PER_ROUND = 3  # of a worker in a round
MAX_TASK_ROUNDS = 5  # that an agent needs
DIRECT_TASK_PERMILLE = 250
FAILURE_PERMILLE = 80
RATE_LIMIT_PERMILLE = 60
CANCEL_PERMILLE = 150
TOKENS_PER_POLL = 1_000  # that an agent uses up between two looks
_MAX_POLL_STEPS = 20  # a look passes about as many


@dataclass(slots=True, eq=False)
class ScriptedAgent:
    """One at work. `grant`: "ID:ATTEMPT" as the task's keeper calls it; `over_ms`: by then done."""

    attempt: Attempt
    lease_id: str
    started_ms: int
    finish_ms: int
    session: int
    tokens: int = 0


def submit_task(world: World, instance: Instance, to: list[str], text: str) -> None:
    """One `peer do`, for the squad or for one of its members."""
    for_one = world.make_rng("for one", text).roll_permille(DIRECT_TASK_PERMILLE)
    options = (
        TaskOptions(on=to[0]) if for_one and to[0] in world.instances else TaskOptions(squad=SQUAD)
    )
    world.run_operation(
        instance, "do", lambda: _submit_task(world, instance.get_context(), text, options)
    )


def _submit_task(world: World, peer: Context, text: str, options: TaskOptions) -> None:
    under_way = peer.home.tasks.list_dispatched()
    if (
        under_way
        and not find_work_blocker(peer)
        and world.make_rng("stops", text).roll_permille(CANCEL_PERMILLE)
    ):
        queue.cancel_task(peer, under_way[-1].id)
        world.totals["tasks_stopped"] += 1
    # Outside the squad an agent needs a yes, and the stewards here say no.
    is_free = permissions.list_shared_squads(peer, peer.full_address(options.on or peer.name))
    queue.add_task(peer, text, method=AGENT if is_free else "noop", options=options)
    world.totals["tasks"] += 1


def poll_worker(world: World, instance: Instance, number: int, crash_permille: int) -> None:
    """A worker looks after its agents, gives tasks away and begins others; it may die at that."""
    chance = world.make_rng("work", instance.view.owner, world.round, number)
    instance.snapshot_heartbeats(world.heartbeat_log)
    for checker in world.checkers:
        checker.before_operation(instance, "work")
    with instance.suspend_armed_actions():
        if not world.quiet and chance.roll_permille(crash_permille):
            instance.arm_action(
                1 + chance.randrange(_MAX_POLL_STEPS),
                make_kill_action(world, instance.view, torn=False),
            )
        world.run_operation(instance, "work", lambda: _poll_worker(world, instance))
    for checker in world.checkers:
        checker.after_operation(instance, "work", 0)
    instance.release_snapshot()


def _poll_worker(world: World, instance: Instance) -> None:
    peer = instance.get_context()
    for agent in instance.agents[:]:
        outcome = agent.attempt.check_interrupt()
        if outcome is None:
            agent.tokens += TOKENS_PER_POLL
            with peer.home.transaction(durable=False):
                peer.home.tasks.update_session(agent.session, None, agent.tokens, 0)
        if outcome is None and world.now_ms >= agent.finish_ms:
            outcome = _draw_outcome(world, peer, agent.lease_id)
        if outcome is not None:
            instance.agents.remove(agent)
            _finish_task(peer, agent.attempt.task, outcome)
    for (
        one
    ) in peer.home.tasks.list_received():  # who took over a name is in no squad, and has to ask
        if one.awaiting_approval:
            with peer.home.transaction():
                peer.home.tasks.deny(one.id, "a steward said no", peer.clock.wall_ms())
    left = {one.row_id for one in peer.home.tasks.list_running()} - {
        one.attempt.task.row_id for one in instance.agents
    }
    for n in sorted(left):
        loop.recover_task(peer, peer.home.tasks.get_by_row_id(n))
    dispatch.flush_outbox(peer, dispatch.dispatch_pending(peer))
    while not find_work_blocker(peer) and len(instance.agents) < peer.settings.work.slots:
        queue.enqueue_due_tasks(peer)
        with peer.home.transaction(durable=False):
            task = peer.home.tasks.claim(len(instance.agents), peer.clock.wall_ms())
        if task is None:
            return
        if permissions.authorize_start(peer, task):
            _start_agent(world, instance, peer, task)


def _start_agent(world: World, instance: Instance, peer: Context, task: Task) -> None:
    if task.method == AGENT and isinstance(
        nobody := select_engine(peer, task, "on"), AttemptOutcome
    ):
        _finish_task(peer, task, nobody)
        return
    chance = world.make_rng("agent", instance.name, task.id, task.attempt)
    now = world.now_ms
    over_ms = (
        now + chance.randrange(MAX_TASK_ROUNDS * 1_000) * chance.randrange(world.every_ms) // 1_000
    )
    with peer.home.transaction():
        session = peer.home.tasks.start_session(task, ENGINE, "", None, peer.clock.wall_ms())
    attempt = Attempt(peer, task, None, StringIO())
    instance.agents.append(ScriptedAgent(attempt, task.lease_id, now, over_ms, session))


def _draw_outcome(world: World, peer: Context, lease_id: str) -> AttemptOutcome:
    if world.make_rng("fails", lease_id, peer.name).roll_permille(FAILURE_PERMILLE):
        return AttemptOutcome(error="it failed")
    if not world.quiet and world.make_rng("limit", lease_id, world.round).roll_permille(
        RATE_LIMIT_PERMILLE
    ):
        now = peer.clock.wall_ms()
        rate_limits.start_cooldown(
            peer, ENGINE, "usage limit", now + MAX_TASK_ROUNDS * world.every_ms, ""
        )
        world.totals["agents_at_limit"] += 1
        return AttemptOutcome(error="usage limit", retry_at_ms=now)
    return AttemptOutcome(result=format_result(lease_id, peer.address))


def _finish_task(peer: Context, task: Task, outcome: AttemptOutcome) -> None:
    loop.commit_outcome(peer, task, outcome)
    if task.options.keeper:
        dispatch.flush_outbox(peer, [task.options.keeper])


def format_result(lease_id: str, worker: str) -> str:
    """What an agent hands in."""
    return f"{lease_id} by {worker}"
