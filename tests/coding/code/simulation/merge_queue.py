"""The work that needs git, done on the repository model: agents' edits, baselines and landings.

The steps mirror `peer.coding.code.queue.merge_queue`, and the real
`peer.coding.tasks.lifecycle.merge_state` and `BatchPlanner` make every decision. A step can
take until the worker's next poll, so its tasks or its branch may change meanwhile.

Simulated peers exchange no bundles. A worker names its commit in the result's metadata instead.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.bus.mail.updates import flush_outbox
from peer.coding.code.queue.batching import BatchPlanner, Placement
from peer.coding.code.queue.merge_batches import PassedResult, list_candidates, record_batch
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.home.local_peer import LocalPeer
from soma_protocol.records import replace
from tests.coding.code.simulation.repository import Edit, RepositoryModel, has_defect
from tests.coding.code.simulation.state import WorkerProcess
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.world import World

FILES = 10  # Fewer files cause more conflicts.
FOLLOW_UP_PERMILLE = 700
DEFECT_PERMILLE = 150
QUESTION_PERMILLE = 150
SLOW_STEP_PERMILLE = 200
_FAILED_CHECK = CheckSummary(status=1, output="a test failed")

Verdict = Callable[[], object]  # Records the result of a step, inside a transaction.


def save_work(world: World, peer: LocalPeer, task: Task, author: str) -> AttemptOutcome:
    """Let an agent edit its checkout, store the files as a commit, and return the outcome.

    Args:
        world: The simulated network.
        peer: The worker.
        task: A task with a repository, as it was when the attempt started.
        author: The text that identifies the attempt, which is also its result.
    """
    repository = world[RepositoryModel]
    base = task.code.base
    assert base is not None
    tree = repository.get_tree(base)
    if task.code.saved:  # The agent resolves all conflicts.
        tree = repository.apply_saved_work(task.id, task.code.saved, base).tree
    rng = world.make_rng("edits", author)
    own_edits = {edit for edit in tree if edit.task == task.id}
    tree -= {edit for edit in own_edits if edit.kind == "defect"}
    if not any(edit.kind == "feature" for edit in own_edits):
        tree |= {Edit(task.id, author, "feature", rng.randrange(FILES))}
    elif not world.quiet and rng.roll_permille(FOLLOW_UP_PERMILLE):
        tree |= {Edit(task.id, author, "follow-up", rng.randrange(FILES))}
    if not world.quiet and rng.roll_permille(DEFECT_PERMILLE):
        tree |= {Edit(task.id, author, "defect", rng.randrange(FILES))}
    metadata = _store_commit(peer, task, repository.create_commit(base, tree))
    if not world.quiet and rng.roll_permille(QUESTION_PERMILLE):
        return AttemptOutcome(question=author, metadata=metadata)
    return AttemptOutcome(result=author, metadata=metadata)


def _store_commit(peer: LocalPeer, task: Task, saved: str) -> ResultMetadata:
    with peer.home.transaction():
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if not current.carried_term:
            peer.home[TaskStore].set_code(current, replace(current.code, saved=saved))
    # A worker may report a command, and an agent's result has none.
    return ResultMetadata(command=saved if task.is_replica else None, saved_commit=saved)


def unpack_results(instance: Instance) -> None:
    """Make the commits that workers have reported the saved work of their tasks.

    A real coordinator does this before it next uses or publishes such a task. Here it happens as
    soon as the message has been processed, and no fault can interrupt it.
    """
    home = instance.home
    rows = home.db.read(
        "SELECT row_id FROM task WHERE coordinator = ''"
        " AND json_extract(result_metadata, '$.command') IS NOT NULL"
    )
    for (row_id,) in rows:
        with instance.suspend_armed_actions(), home.transaction():
            task = home[TaskStore].get_by_row_id(row_id)
            metadata = task.result_metadata
            home[TaskStore].set_code(task, replace(task.code, saved=metadata.command))
            home[TaskStore].update(row_id, result_metadata=replace(metadata, command=None))


def run_merge_queues(world: World, instance: Instance, peer: LocalPeer) -> None:
    """Run the steps of a peer's merge queues until none is ready or one takes longer."""
    unpack_results(instance)
    while True:
        if (verdict := instance[WorkerProcess].merge_step) is not None:
            instance[WorkerProcess].merge_step = None
            with peer.home.transaction():
                verdict()
            flush_outbox(peer, assign.dispatch_pending(peer))
        ready = merge_state.list_ready_tasks(peer)
        if not ready:
            return
        instance[WorkerProcess].merge_step = _start_step(
            world, peer, ready[0], instance[WorkerProcess].batch_planners
        )
        rng = world.make_rng("slow step", ready[0].id, ready[0].revision, world.now_ms)
        if not world.quiet and rng.roll_permille(SLOW_STEP_PERMILLE):
            return


def _start_step(
    world: World, peer: LocalPeer, task: Task, planners: dict[str, BatchPlanner]
) -> Verdict:
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    if merge_state.is_baseline_due(queue):
        is_broken = has_defect(world[RepositoryModel].get_tree(queue.state.root))
        failure = "the check failed" if is_broken else ""
        return partial(merge_state.record_baseline, peer, queue, failure, _FAILED_CHECK)
    if task.state == "waiting":
        return partial(merge_state.record_task_baseline, peer, queue, task)
    return _start_batch(world, peer, queue, planners.setdefault(queue.id, BatchPlanner()))


def _start_batch(
    world: World, peer: LocalPeer, queue: MergeQueue, planner: BatchPlanner
) -> Verdict:
    stack: list[PassedResult] = []
    stack_result = partial(_stack_result, world, peer, queue, stack)
    ids = planner.fill_batch(list_candidates(peer, queue), stack_result)

    def fails_at(position: int) -> bool:
        return has_defect(world[RepositoryModel].get_tree(_find_head(queue, stack[: position + 1])))

    if not ids:
        return lambda: None
    has_passed = not fails_at(len(ids) - 1)
    if not has_passed and len(ids) > 1:
        planner.bisect_failure(ids, fails_at)
        return lambda: None
    planner.record_verdict(ids, has_passed=has_passed)
    if has_passed:
        return partial(record_batch, peer, queue, stack)
    world.totals["failed_checks"] += 1
    task, _, metadata = stack[0]
    metadata = replace(metadata, check=_FAILED_CHECK)
    return partial(merge_state.record_failed_check, peer, queue, task, "the check failed", metadata)


def _find_head(queue: MergeQueue, stack: list[PassedResult]) -> str:
    return next((result.commit for result in reversed(stack) if result.commit), queue.state.tip)


def _stack_result(
    world: World, peer: LocalPeer, queue: MergeQueue, stack: list[PassedResult], task_id: str
) -> Placement:
    repository = world[RepositoryModel]
    head = _find_head(queue, stack)
    tree = repository.get_tree(head)
    with peer.home.transaction():
        task = peer.home[TaskStore].get(task_id)
        if task.state != "merging" or merge_state.fail_without_predecessor(peer, task):
            return "removed"
        task = merge_state.update_authors(peer, task)
        if task.code.saved is not None:
            if _is_merged_by_user(peer, repository, task, queue.state.root):
                merge_state.record_manual_merge(peer, queue, task)
                return "removed"
            tree, conflicts = repository.apply_saved_work(task.id, task.code.saved, head)
            if conflicts and stack:
                return "deferred"
            if conflicts:
                world.totals["conflicts"] += 1
                merge_state.record_conflict(peer, queue, task, f"file {conflicts[0]}")
                return "removed"
    is_empty = tree == repository.get_tree(head)
    commit = None if is_empty else repository.create_commit(head, tree, task.id)
    stack.append(PassedResult(task, commit, replace(task.result_metadata, check=None)))
    return "stacked"


def _is_merged_by_user(peer: LocalPeer, repository: RepositoryModel, task: Task, root: str) -> bool:
    if not task.code.is_withdrawn:
        is_possible = merge_state.may_have_landed_elsewhere(peer, task)
        return is_possible and repository.count_trailers("", root)[task.id] > 0
    saved = task.code.saved or ""
    missing = repository.count_trailers(root, saved)[task.id]
    return repository.count_trailers(saved, root)[task.id] >= missing
