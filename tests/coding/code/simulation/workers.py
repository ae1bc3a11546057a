"""Task workers for simulated peers: real queueing and dispatch with scripted agents.

A scripted agent runs its task for several rounds and consumes tokens. It can fail, hit a rate limit
or be interrupted for the same reasons as a real agent, and it dies with its peer's processes. Its
result identifies the attempt. Occasionally a user cancels a task.
"""

from __future__ import annotations

from peer.bus.mail.updates import flush_outbox
from peer.coding.tasks.budgets.limits import remaining_micro_usd
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.kept_work import get_attempt_code
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import commands, submit
from peer.coding.tasks.wire.tasks import AGENT
from peer.coding.tasks.worker import loop
from peer.coding.tasks.worker.agent_run import check_budget
from peer.coding.tasks.worker.attempt import Attempt
from peer.engines.selection import rate_limits
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import RunUsage
from tests.coding.code.simulation import merge_queue
from tests.coding.code.simulation.state import ENGINE, ScriptedAgent, TaskLedger, WorkerProcess
from tests.simulation.simulator.faults.machines import make_kill_action
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.world import World
from tests.support.tasks.engine_choice import name_engine
from tests.support.tasks.submit import add_task

SQUAD = "dev"  # All initial peers belong to this squad.
POLLS_PER_ROUND = 3
MAX_TASK_ROUNDS = 5
DIRECT_TASK_PERMILLE = 250
FAILURE_PERMILLE = 80
RATE_LIMIT_PERMILLE = 60
CANCEL_PERMILLE = 150
TOKENS_PER_POLL = 1_000
MICRO_USD_PER_POLL = 100_000
_MAX_POLL_STEPS = 20  # The approximate number of steps in a poll.


def submit_task(world: World, instance: Instance, to: list[str], text: str) -> None:
    """Simulate `peer do`, submitting a task to the squad or to one peer.

    Args:
        world: The simulated network.
        instance: The submitting peer.
        to: Candidate workers; the first is used if the task goes to one peer.
        text: The task description.
    """
    is_direct = world.make_rng("for one", text).roll_permille(DIRECT_TASK_PERMILLE)
    options = (
        TaskOptions(on=to[0])
        if is_direct and to[0] in world.instances
        else TaskOptions(squad=SQUAD)
    )
    world.run_operation(
        instance, "do", lambda: _submit_task(world, instance.get_local(), text, options)
    )


def _submit_task(world: World, peer: LocalPeer, text: str, options: TaskOptions) -> None:
    dispatched = [
        task
        for task in peer.home[TaskStore].list_dispatched()
        if task.is_own and not task.pending_action
    ]
    if (
        dispatched
        and not find_work_blocker(peer)
        and world.make_rng("stops", text).roll_permille(CANCEL_PERMILLE)
    ):
        commands.submit_command(peer, dispatched[-1], "cancel")
        world.totals["tasks_stopped"] += 1
    # An agent task outside the squad would need approval, which simulated stewards deny.
    shared_squads = permissions.list_shared_squads(peer, peer.full_address(options.on or peer.name))
    add_task(peer, text, method=AGENT if shared_squads else "noop", options=options)


def poll_worker(world: World, instance: Instance, number: int, crash_permille: int) -> None:
    """Run one iteration of a peer's worker: advance its agents, dispatch and start tasks.

    Args:
        world: The simulated network.
        instance: The peer concerned.
        number: The index of this poll within the round.
        crash_permille: The probability, per thousand, that the worker is killed during the poll.
    """
    is_busy = (
        instance[WorkerProcess].agents
        or instance[WorkerProcess].merge_step
        or instance.home[TaskStore].has_active_task()
    )
    if world.user_name and not is_busy:  # No worker process is started for a night's idle peer.
        return
    rng = world.make_rng("work", instance.view.owner, world.round, number)
    with instance.suspend_armed_actions():
        if not world.quiet and rng.roll_permille(crash_permille):
            instance.arm_action(
                1 + rng.randrange(_MAX_POLL_STEPS),
                make_kill_action(world, instance.view, torn=False),
            )
        world.run_observed(instance, "work", lambda: _poll_worker(world, instance))


def _poll_worker(world: World, instance: Instance) -> None:
    peer = instance.get_local()
    for agent in instance[WorkerProcess].agents[:]:
        outcome = agent.attempt.check_interrupt() or _charge_agent(world, peer, agent)
        if outcome is None and world.now_ms >= agent.finish_ms:
            outcome = _draw_outcome(world, peer, agent.attempt.task)
        if outcome is not None:
            instance[WorkerProcess].agents.remove(agent)
            _finish_task(peer, agent.attempt.task, outcome)
    # A peer that reused a name is in no squad, so its tasks need approval.
    for received in peer.home[TaskStore].list_foreign(peer.address):
        if received.awaiting_approval:
            with peer.home.transaction():
                peer.home[TaskStore].deny(received.id, "a steward said no", peer.clock.wall_ms())
    orphaned = {running.row_id for running in peer.home[TaskStore].list_running()}
    orphaned -= {agent.attempt.task.row_id for agent in instance[WorkerProcess].agents}
    for row_id in sorted(orphaned):
        loop.recover_task(peer, peer.home[TaskStore].get_by_row_id(row_id))
    flush_outbox(peer, assign.dispatch_pending(peer))
    if world.user_name and not find_work_blocker(peer):
        merge_queue.run_merge_queues(world, instance, peer)
    while (
        not find_work_blocker(peer)
        and len(instance[WorkerProcess].agents) < peer.settings[WORK].slots
    ):
        submit.enqueue_due_tasks(peer)
        with peer.home.transaction(durable=False):
            task = merge_state.claim_task(peer, len(instance[WorkerProcess].agents))
        if task is None:
            return
        if permissions.authorize_start(peer, task):
            _start_agent(world, instance, peer, task)


def _charge_agent(world: World, peer: LocalPeer, agent: ScriptedAgent) -> AttemptOutcome | None:
    """Record one poll's usage, or return an outcome if the budget is exhausted.

    The scripted engine obeys its spending limit exactly, so any excess is the peers' fault.
    """
    task = agent.attempt.task
    cost = 0
    if world[TaskLedger].budget:
        if outcome := check_budget(peer, task):
            return outcome
        cost = min(MICRO_USD_PER_POLL, remaining_micro_usd(peer, task) or MICRO_USD_PER_POLL)
    agent.tokens += TOKENS_PER_POLL
    agent.micro_usd += cost
    with peer.home.transaction(durable=cost > 0):
        peer.home[TaskStore].update_run(agent.run_id, None, RunUsage(agent.tokens, agent.micro_usd))
    world[TaskLedger].costs[task.id, task.term, task.attempt] += cost
    return None


def _start_agent(world: World, instance: Instance, peer: LocalPeer, task: Task) -> None:
    task = task._replace(code=get_attempt_code(peer, task))
    if task.method == AGENT and (no_engine := name_engine(peer, task)).error:
        _finish_task(peer, task, no_engine)
        return
    rng = world.make_rng("agent", instance.name, task.id, task.attempt)
    now_ms = world.now_ms
    max_rounds = 1 if world.quiet else MAX_TASK_ROUNDS
    finish_ms = now_ms + rng.randrange(max_rounds * 1_000) * rng.randrange(world.every_ms) // 1_000
    with peer.home.transaction():
        run_id = peer.home[TaskStore].start_run(task, ENGINE, "", None, peer.clock.wall_ms())
    attempt = Attempt(peer, task, None, lambda line: None)
    instance[WorkerProcess].agents.append(
        ScriptedAgent(attempt, task.lease_id, now_ms, finish_ms, run_id)
    )


def _draw_outcome(world: World, peer: LocalPeer, task: Task) -> AttemptOutcome:
    lease_id = task._replace(term=task.carried_term or task.term).lease_id
    if not world.quiet and world.make_rng("fails", lease_id, peer.name).roll_permille(
        FAILURE_PERMILLE
    ):
        return AttemptOutcome(error="it failed")
    if not world.quiet and world.make_rng("limit", lease_id, world.round).roll_permille(
        RATE_LIMIT_PERMILLE
    ):
        now_ms = peer.clock.wall_ms()
        rate_limits.start_cooldown(
            peer, ENGINE, "usage limit", now_ms + MAX_TASK_ROUNDS * world.every_ms, ""
        )
        world.totals["agents_at_limit"] += 1
        return AttemptOutcome(error="usage limit", retry_at_ms=now_ms)
    result = format_result(lease_id, peer.address)
    if task.code.queue is not None:
        return merge_queue.save_work(world, peer, task, result)
    return AttemptOutcome(result=result)


def _finish_task(peer: LocalPeer, task: Task, outcome: AttemptOutcome) -> None:
    loop.commit_outcome(peer, task, outcome)
    assign.sync_tasks(peer, [task])


def format_result(lease_id: str, worker: str) -> str:
    """Return a scripted agent's result text, which identifies its attempt and its peer."""
    return f"{lease_id} by {worker}"
