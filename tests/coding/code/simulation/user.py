"""The user of a night: submits plans for a repository, looks after the tasks and merges them.

The first peer is the user's machine, and the second is the squad's coordinator. While faults are
active, the user gives commands at random. In the quiet phase, the user does whatever the tasks
need and merges everything. Commands go through the real code; only git is replaced by the model.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from unittest.mock import patch

from peer.coding.code.merging import merge, unmerged
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.merge_records import list_user_queues
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.repository import repositories
from peer.coding.tasks.repository.repositories import name_queue
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import commands, submit
from peer.coding.tasks.submission.plan_file import Plan
from peer.coding.tasks.submission.prepare import PreparedTasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.task_records import MergeQueueState, RepositoryConfig
from peer.coding.tasks.wire.tasks import AGENT
from peer.home.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.errors import UsageError
from soma_protocol.messages import item_id
from soma_protocol.records import replace
from tests.coding.code.simulation.merge_queue import FILES
from tests.coding.code.simulation.repository import Edit, RepositoryModel, has_defect
from tests.coding.code.simulation.state import TaskLedger
from tests.coding.code.simulation.workers import SQUAD
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World

EVENING_ROUND = 1  # The first plan is submitted once the peers have seen each other.
MAX_PLAN_TASKS = 5
LARGE_PLAN_TASKS = 24  # Enough to throttle the records for a sleeping submitter.
LARGE_PLAN_PERMILLE = 40
REVIEW_PERMILLE = 150
PINNED_PERMILLE = 100
BROKEN_COMMIT_PERMILLE = 150
_PATH = "/repository"
_REPOSITORY_ID = "a" * 26
_TARGET = "main"
_CONFIG = RepositoryConfig(check="test")

Action = Callable[[World, LocalPeer, SeededRng], None]


def plan_actions(world: World, instance: Instance) -> list[tuple[int, Callable[[], None]]]:
    """Draw the user's actions in this round, each with its offset in milliseconds."""
    traffic = world.plan.scenario.traffic
    if instance.name != world.user_name or world.round < EVENING_ROUND:
        return []
    rng = world.make_rng("user", world.round)
    actions: list[Action] = [_finish_tasks]
    if not world.quiet:
        if not world.plan.allows_messages(f"{instance.name}:{world.round}"):
            return []
        has_plan = rng.roll_permille(10 * traffic["plan"]) or world.round == EVENING_ROUND
        percent = traffic.get("command", 0)
        count = percent // 100 + rng.roll_permille(percent % 100 * 10)
        actions = [_submit_plan] if has_plan else []
        actions += [rng.choice(_COMMANDS) for _ in range(count)]
    return [
        (
            rng.randrange(world.every_ms),
            partial(_run_action, world, instance, action, rng.fork(number)),
        )
        for number, action in enumerate(actions)
    ]


def _run_action(world: World, instance: Instance, action: Action, rng: SeededRng) -> None:
    def run_command() -> None:
        peer = instance.get_local()
        if not find_work_blocker(peer):
            with suppress(UsageError):  # The command does not apply, and the user is told so.
                action(world, peer, rng)

    world.run_observed(instance, "command", run_command)


def _describe_head(world: World, peer: LocalPeer, coordinator: str) -> MergeQueueState:
    """Return a merge queue that starts at the user's commit, as `prepare_submission` does."""
    return MergeQueueState(
        id=name_queue(peer.address, coordinator or peer.address, _REPOSITORY_ID, _TARGET),
        repository=_REPOSITORY_ID,
        target=_TARGET,
        root=world[RepositoryModel].head,
        tip=world[RepositoryModel].head,
        config=_CONFIG,
    )


def _submit_plan(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    """Submit some tasks that depend on each other, and sometimes on an earlier one."""
    workers = [name for name in sorted(world.instances) if name != peer.name]
    earlier = [task for task in _list_tasks(peer) if task.state not in ("failed", "cancelled")]
    earlier = rng.sample(earlier, min(len(earlier), rng.randrange(2)))
    size = 2 + rng.randrange(MAX_PLAN_TASKS - 1)
    is_large = world.round == EVENING_ROUND and rng.roll_permille(LARGE_PLAN_PERMILLE)
    requests: dict[str, NewTask] = {}
    for number in range(LARGE_PLAN_TASKS if is_large else size):
        options = TaskOptions(
            squad=SQUAD,
            on=rng.choice(workers) if rng.roll_permille(PINNED_PERMILLE) else "",
            repo=_PATH,
            review=rng.roll_permille(REVIEW_PERMILLE),
            budget=world[TaskLedger].task_budget,
            plan_budget=world[TaskLedger].plan_budget,
        )
        candidates = [*(task.id for task in earlier), *requests]
        after = rng.sample(candidates, min(len(candidates), rng.randrange(2 if is_large else 3)))
        text = f"task {number} of round {world.round}"
        requests[text] = NewTask(text, AGENT, options, after=tuple(after))
    ids: dict[str, str] = {}

    def record_task(task: Task) -> None:
        ids[task.text] = task.id
        names = requests[task.text].after
        world[TaskLedger].predecessors[task.id] = tuple(ids.get(name, name) for name in names)

    prepared = PreparedTasks(requests, "internal")
    if world[TaskLedger].plan_budget:
        plan_id = item_id(rng.random_bytes(16))
        prepared = replace(prepared, plan=Plan("plan.toml", "", requests), key=plan_id)

    def describe_queue(_: LocalPeer, path: str, coordinator: str, snapshot: object) -> object:
        return _describe_head(world, peer, coordinator)

    with patch.object(repositories, "prepare_submission", describe_queue):
        submit.submit_tasks(peer, prepared, in_transaction=record_task)


def _list_tasks(peer: LocalPeer) -> list[Task]:
    return peer.home[TaskStore].list_own_remote()


def _list_needed_commands(peer: LocalPeer) -> list[tuple[Task, str]]:
    """Return the tasks that wait for the user, each with the command that lets it continue."""
    actions = {"needs_input": "answer", "review": "accept", "failed": "retry"}
    return [
        (
            task,
            "retry" if merge_state.is_paused_by_baseline(task) else actions[task.state],
        )
        for task in _list_tasks(peer)
        if task.state in actions
        and not task.pending_action
        and not any(
            other.state in ("failed", "cancelled") and task.state == "failed"
            for other in peer.home[TaskStore].list_dependencies(task)
        )
    ]


def _attend_to_tasks(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    for task, action in _list_needed_commands(peer):
        with suppress(UsageError):
            if world.quiet and action == "retry" and task.options.plan_budget:
                plan = {other.id for other in _list_tasks(peer) if other.plan == task.plan}
                world[TaskLedger].unwanted_tasks -= plan
                commands.retry_plan(peer, task.id, budget=0)
            elif world.quiet and action == "retry" and task.options.budget:
                commands.submit_command(peer, task, action, data={"budget": 0})
            else:
                commands.submit_command(peer, task, action, "continue")


def _give_command(
    action: str, states: Sequence[str], world: World, peer: LocalPeer, rng: SeededRng
) -> None:
    if tasks := [task for task in _list_tasks(peer) if task.state in states]:
        task = rng.choice(tasks)
        if action == "cancel":
            world[TaskLedger].cancelled_tasks.add(task.id)
        elif action == "retry":
            world[TaskLedger].unwanted_tasks.discard(task.id)
        commands.submit_command(peer, task, action, f"{action} in round {world.round}")
        if action == "cancel":
            world[TaskLedger].unwanted_tasks.add(task.id)


def _merge_all_but_one(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    _refresh_queues(world, peer)
    _give_command("cancel", ("done",), world, peer, rng)
    _merge_tasks(world, peer, merge.select_tasks(peer, ())[0])


def _move_tasks(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    if tasks := _list_tasks(peer):
        source = rng.choice(tasks).coordinator or peer.address
        takeover.move_tasks(peer, source, rng.choice(sorted(world.instances)))
        world.totals["moves"] += 1


def _commit_change(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    """Commit an edit of the user's own, which may break the check, and perhaps rebase."""
    repository = world[RepositoryModel]
    _fix_branch(world)
    is_broken = rng.roll_permille(BROKEN_COMMIT_PERMILLE)
    edit = Edit("", repository.head, "defect" if is_broken else "feature", rng.randrange(FILES))
    tree = repository.get_tree(repository.head) | {edit}
    repository.head = repository.create_commit(repository.head, tree)
    if rng.roll_permille(500):
        _rebase_queues(world, peer, rng)


def _fix_branch(world: World) -> None:
    repository = world[RepositoryModel]
    tree = repository.get_tree(repository.head)
    if has_defect(tree):
        fixed = frozenset(edit for edit in tree if edit.kind != "defect")
        repository.head = repository.create_commit(repository.head, fixed)


def _rebase_queues(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    """Do what `rebase.rebase_queues` does."""
    _refresh_queues(world, peer)
    for queue in list_user_queues(peer):
        tasks = [
            task
            for task in unmerged.list_unmerged_tasks(peer, queue)
            if task.state != "cancelled" and (task.state != "done" or task.code.landed)
        ]
        is_pending = any(task.pending_action == "rebase" for task in tasks)
        if tasks and world[RepositoryModel].head != queue.state.root and not is_pending:
            data = {"queue": wire.dump(_describe_head(world, peer, queue.coordinator))}
            commands.submit_command(peer, tasks[0], "rebase", data=data)


def _count_merged_commits(world: World, queue: MergeQueue, task: Task) -> int:
    return world[RepositoryModel].count_trailers(queue.state.root, world[RepositoryModel].head)[
        task.id
    ]


def _refresh_queues(world: World, peer: LocalPeer) -> None:
    """Record the tasks that the user's branch has, as `refresh_queues` does."""
    for queue in list_user_queues(peer):
        for task in unmerged.list_unmerged_tasks(peer, queue):
            if 0 < len(task.code.landed) <= _count_merged_commits(world, queue, task):
                _record_merged(world, peer, [task])


def _record_merged(world: World, peer: LocalPeer, tasks: Sequence[Task]) -> None:
    ready = [task for task in tasks if is_ready(task)]
    for task in ready:
        data = {"queue": wire.dump(_describe_head(world, peer, task.coordinator))}
        with peer.home.transaction():
            commands.stage_command(peer, task, "merged", data=data)
    assign.sync_tasks(peer, ready)


def _merge_some_tasks(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    _refresh_queues(world, peer)
    done = [task.id for task in _list_tasks(peer) if task.state == "done" and not task.is_merged]
    tasks, _ = merge.select_tasks(peer, rng.sample(done, min(len(done), rng.randrange(2))))
    if not _merge_tasks(world, peer, tasks):
        _rebase_queues(world, peer, rng)


def _merge_tasks(world: World, peer: LocalPeer, tasks: Sequence[Task]) -> bool:
    """Do what `merge.merge_tasks` does, and return False after a conflict or a failed check."""
    repository = world[RepositoryModel]
    head = repository.head
    for queue in list_user_queues(peer):
        owners = {
            commit: task.id
            for task in tasks
            if task.code.queue == queue.id
            for commit in task.code.landed[_count_merged_commits(world, queue, task) :]
        }
        for commit in sorted(owners, key=lambda commit: len([*repository.iter_history(commit)])):
            tree, conflicts = repository.apply_commit(commit, repository.get_tree(head))
            if conflicts or has_defect(tree):
                return False
            if tree != repository.get_tree(head):
                head = repository.create_commit(head, tree, owners[commit])
    world.totals["merged_commits"] += len(repository.list_range(repository.head, head))
    repository.head = head
    _record_merged(world, peer, tasks)
    return True


def _resolve_lost_machines(world: World, peer: LocalPeer) -> None:
    """Make the decisions about a lost machine that the peers leave to the user."""
    for task in _list_tasks(peer):
        worker = world.instances.get(task.options.on)
        if worker and not (worker.is_member or task.is_finished or task.pending_action):
            world[TaskLedger].cancelled_tasks.add(task.id)
            commands.submit_command(peer, task, "cancel")


def _finish_tasks(world: World, peer: LocalPeer, rng: SeededRng) -> None:
    """Do the morning's work: repair the branch, let all tasks continue, and merge the done ones."""
    _fix_branch(world)
    _resolve_lost_machines(world, peer)
    if any(map(merge_state.is_paused_by_baseline, _list_tasks(peer))):
        _rebase_queues(world, peer, rng)
    _attend_to_tasks(world, peer, rng)
    _refresh_queues(world, peer)
    # The branches of two coordinators can conflict with each other, so each is merged by itself.
    for queue in list_user_queues(peer):
        tasks = [task for task in merge.select_tasks(peer, ())[0] if task.code.queue == queue.id]
        if not _merge_tasks(world, peer, tasks):
            _rebase_queues(world, peer, rng)


# An action that is listed several times is that much more frequent.
_COMMANDS: tuple[Action, ...] = (
    *[_attend_to_tasks] * 4,
    *[_merge_some_tasks] * 3,
    *[partial(_give_command, "reject", ("done", "review"))] * 2,
    partial(_give_command, "cancel", ("submitted", "waiting", "running", "merging", "done")),
    partial(_give_command, "retry", ("cancelled",)),
    partial(_give_command, "tell", ("waiting", "running")),
    _merge_all_but_one,
    _move_tasks,
    _commit_change,
)
