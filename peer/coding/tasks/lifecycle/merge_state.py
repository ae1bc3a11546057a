"""Make the merge queue's decisions on the coordinator, without running git.

A merge queue has one *integration branch*, which starts at the user's commit (`root`) and ends at
`tip`. The database defines that branch: a commit has landed once `record_landing` has stored it.

- Before any agent starts, the *baseline* runs the repository's commands on `root`.
- Every attempt starts at the tip, and its result waits in the state `merging`.
- To remove a commit or to change the root, the tip is moved back and all later commits are
  *withdrawn*: their tasks land again, in their former order. So does the rest of its batch.

`peer.coding.code.queue.merge_queue` does the slow work and passes in the task and the queue as
it read them beforehand. If either has changed since, the `record_` functions change nothing and
return False.

Every function that writes must be called inside a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Unpack

from peer.coding.tasks.lifecycle.credit import credit_verified_result
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import (
    AWAITING_SLOT,
    NO_METADATA,
    ResultMetadata,
    Task,
    TaskChanges,
)
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.coding.tasks.wire.task_records import (
    MAX_FAILED_WORK,
    MAX_LANDED_COMMITS,
    MergeQueueState,
    TaskCode,
)
from peer.coding.tasks.wire.tasks import Event, ReasonCode
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.home.untrusted import quote_untrusted
from soma_protocol import limits
from soma_protocol.records import replace

MAX_CONFLICTS = 5
MAX_FAILED_CHECKS = 3
MAX_ERRORS = 10  # Of the merge queue itself, such as a full disk.
RETRY_DELAY_MS = 30_000
_MAX_REASON_CHARS = 300


def accept_submission(peer: LocalPeer, submitter: str, state: MergeQueueState, path: str) -> None:
    """Create or update a merge queue, just before tasks are added to it.

    If the user's commit has changed, the unmerged tasks land again on the new one, so that the new
    tasks get both.

    Args:
        peer: The local peer, which coordinates the queue.
        submitter: The submitter's full address, or "" for the local peer.
        state: The result of `repositories.prepare_submission` on the submitter.
        path: The user's repository, or "" if another peer is the submitter.
    """
    queue = peer.home[MergeQueueStore].find(state.id)
    if queue is None:
        initial = replace(state, tip=state.root, revision=0, baseline=state.initial_baseline)
        peer.home[MergeQueueStore].put(MergeQueue(submitter, "", path, initial))
    else:
        current = replace(queue.state, scope=state.scope, project=state.project)
        peer.home[MergeQueueStore].put(queue._replace(coordinator="", path=path, state=current))
        rebase_queue(peer, state)
    if not submitter:
        peer.home[MergeQueueStore].set_submitted_state(state)


def admit_task(peer: LocalPeer, task: Task, *, skip_baseline: bool = False) -> None:
    """Make a task that was just added, retried or moved here wait for its queue's baseline.

    For a task that `is_paused_by_baseline`, this call alone is the retry.

    Args:
        peer: The local peer, which coordinates the task.
        task: The task.
        skip_baseline: Whether to continue although the baseline fails.
    """
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    is_paused = is_paused_by_baseline(task)
    if task.state not in ("waiting", "open") and not is_paused:
        return
    if task.method == tasks.PLAN:  # The plan may be the one that repairs the baseline.
        peer.home[TaskStore].promote_due(peer.clock.wall_ms())
        return
    task = _update_code(peer, task, conflicts=0, failed_checks=0)
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None:
        if task.options.repo:  # A worker adds it to the queue of the user's current commit.
            task = _update_code(peer, task, needs_baseline=True)
            _apply_event(peer, task, "baseline pending")
        return
    skip_baseline = skip_baseline or bool(queue.state.snapshot)
    baseline = queue.state.baseline
    if baseline == "failed" or (skip_baseline and baseline == "pending"):
        queue = _update_queue(peer, queue, baseline="skipped" if skip_baseline else "pending")
        _resume_paused_tasks(peer, queue)
    elif is_paused:
        _resume_task(peer, task)
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    has_commands = bool(task.options.check) or is_baseline_due(queue)
    # The submitter of uncommitted changes still has to learn that they have arrived.
    is_unconfirmed = bool(queue.submitter and queue.state.snapshot)
    needs_baseline = is_unconfirmed or (has_commands and not skip_baseline)
    task = _update_code(peer, task, needs_baseline=needs_baseline)
    now_ms = peer.clock.wall_ms()
    if task.code.needs_baseline:
        peer.home[TaskStore].apply_event(task, "baseline pending", now_ms)
    else:
        peer.home[TaskStore].promote_due(now_ms)


def is_paused_by_baseline(task: Task) -> bool:
    """Return whether a task needs the user because of its baseline, not because its agent asked."""
    return task.state == "needs_input" and task.code.needs_baseline


def is_baseline_due(queue: MergeQueue) -> bool:
    """Return whether a queue's baseline has yet to pass before its tasks continue.

    Another peer's queue has a baseline even without commands, to confirm that its commits are here.
    """
    state = queue.state
    has_baseline = bool(state.config.setup or state.config.check or queue.submitter)
    return has_baseline and state.baseline in ("pending", "failed")


def claim_task(peer: LocalPeer, slot: int, task_id: str = "") -> Task | None:
    """Do what `TaskStore.claim` does, and give a new attempt its base.

    A resumed attempt keeps its base, because a branch that is being rebuilt may lack predecessors.
    """
    resumable_ids = {task.id for task in peer.home[TaskStore].list_running(AWAITING_SLOT)}
    task = peer.home[TaskStore].claim(slot, peer.clock.wall_ms(), task_id)
    if task is None or task.is_replica or task.id in resumable_ids:
        return task
    return fix_base(peer, task)


def fix_base(peer: LocalPeer, task: Task) -> Task:
    """Start a task's new attempt at the tip of the integration branch, and return the task."""
    if task.code.queue is None or task.origin.review_of:  # A review keeps the reviewed commit.
        return task
    tip = peer.home[MergeQueueStore].get(task.code.queue).state.tip
    task = _update_code(peer, task, base=tip, is_withdrawn=False, formerly_landed=())
    return update_authors(peer, task)


def update_authors(peer: LocalPeer, task: Task) -> Task:
    """Record who wrote the unmerged commits and the saved work that a task is combined with."""
    contributors = [
        other
        for other in peer.home[TaskStore].list_by_queue(task.code.queue or "")
        if has_unmerged_commits(other) or (other.id == task.id and other.code.saved)
    ]
    authors = {
        author
        for other in contributors
        for author in list_authors(peer, other, is_starting=other.id == task.id)
    }
    return _update_code(
        peer,
        task,
        authors=tuple(sorted(authors)[: limits.held_tasks_max]),
        has_agent_commits=any(other.origin.requires_sandbox for other in contributors),
    )


def list_authors(peer: LocalPeer, task: Task, *, is_starting: bool = False) -> set[str]:
    """Return the full addresses of the peers that may have written a part of a task's work.

    A worker can send work even when it declines, and an earlier coordinator can name any worker.

    Args:
        peer: The local peer, which coordinates the task.
        task: The task.
        is_starting: Whether to leave out the worker of a running attempt.
    """
    authors = {
        attempt.worker or peer.address
        for attempt in peer.home[TaskStore].list_attempts(task)
        if not (is_starting and task.state == "running" and attempt.attempt >= task.attempt)
    }
    if (task.term > 1 and task.is_own) or task.has_failed_over:
        authors.update(peer.home[TaskSyncStore].list_subscribers(task.row_id))
    return authors


def has_unmerged_commits(task: Task) -> bool:
    """Return whether a task has commits on the integration branch that the user's branch lacks."""
    return bool(task.code.landed) and not task.code.merged


def is_left_behind(task: Task) -> bool:
    """Return whether a task was left out of a rebuild as merged, and is no longer merged."""
    return has_unmerged_commits(task) and not task.code.first_revision


def withdraw_commits(peer: LocalPeer, task: Task) -> None:
    """Take the commits of a task that was just cancelled off the integration branch."""
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    if not has_unmerged_commits(task):
        return
    if is_left_behind(task):
        _withdraw_task(peer, task)
        return
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    on_branch = [
        other
        for other in peer.home[TaskStore].list_by_queue(queue.id)
        if other.code.landed and other.code.first_revision
    ]
    # A task is withdrawn whole, so a later follow-up takes the task's first commit with it.
    first = task
    withdrawn = []
    for other in sorted(on_branch, key=lambda other: -other.code.last_revision):
        if other.code.last_revision >= first.code.first_revision:
            withdrawn.append(other)
            first = min(first, other, key=lambda other: other.code.first_revision)
    queue = _update_queue(peer, queue, tip=first.code.parent)
    for other in withdrawn:
        _withdraw_task(peer, other)


def rebase_queue(peer: LocalPeer, state: MergeQueueState) -> None:
    """Rebuild an integration branch on the user's new commit, `state.root`.

    Merged tasks are left out, because that commit is taken to contain them.
    """
    peer.home[MergeQueueStore].set_received_state(state)
    queue = peer.home[MergeQueueStore].get(state.id)
    members = peer.home[TaskStore].list_by_queue(queue.id)
    is_same_root = _has_same_baseline_inputs(state, queue.state)
    if is_same_root and not any(map(is_left_behind, members)):
        is_idle = all(task.is_finished and not has_unmerged_commits(task) for task in members)
        if not is_idle or queue.state.tip == state.root:
            return
    queue = _update_queue(
        peer,
        queue,
        root=state.root,
        tip=state.root,
        config=state.config,
        clone=state.clone,
        baseline=queue.state.initial_baseline,
    )
    for task in members:
        if task.code.merged:
            _update_code(peer, task, first_revision=0, last_revision=0)
        elif task.code.landed:
            _withdraw_task(peer, task)
    _resume_paused_tasks(peer, queue)
    _hold_for_baseline(peer, queue)


def _hold_for_baseline(peer: LocalPeer, queue: MergeQueue) -> None:
    if is_baseline_due(queue):
        for task in peer.home[TaskStore].list_by_queue(queue.id):
            if task.state in ("waiting", "open") and not task.is_auxiliary:
                _update_code(peer, task, needs_baseline=True)
                peer.home[TaskStore].apply_event(task, "baseline pending", peer.clock.wall_ms())


def mark_merged(peer: LocalPeer, task: Task, *, is_merged: bool = True) -> None:
    """Record that the user's branch has a task's commits, or that it has lost them again.

    Nothing changes if an agent has gone back to work on the task, because the user lacks that work.
    """
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    is_rebuilding = task.code.is_withdrawn and (
        task.state == "merging" or is_paused_by_baseline(task)
    )
    if task.code.queue is not None and (task.state == "done" or is_rebuilding):
        _update_code(peer, task, merged=is_merged)
        peer.home[TaskStore].update(task.row_id, finished_day=None)  # Retention counts from here.
        credit_verified_result(peer, task)


def detach_from_queue(code: TaskCode, queue_id: str) -> TaskCode:
    """Return a task's commits for a new coordinator's queue, where they have to land again."""
    code = replace(code, formerly_landed=())
    if code.merged:
        return replace(code, queue=queue_id, first_revision=0, last_revision=0)
    return replace(_withdraw_code(code) if code.landed else code, queue=queue_id, base=None)


def list_ready_tasks(peer: LocalPeer) -> list[Task]:
    """Return the tasks for which a baseline, a check or a landing can start, in that order.

    Withdrawn tasks land first, in their former order. No task lands before its predecessors.
    """
    return [
        task
        for task in list_due_tasks(peer)
        if all(other.is_finished for other in list_missing_predecessors(peer, task))
    ]


def list_due_tasks(peer: LocalPeer) -> list[Task]:
    """Return the ready tasks in their order, with those that wait for a predecessor to land."""
    now_ms = peer.clock.wall_ms()
    due = [
        task
        for task in _list_queued_tasks(peer)
        # A delay that is longer than any that is set here means that the clock was set back.
        if not now_ms < task.not_before_ms <= now_ms + tasks.RETRY_BACKOFF_MS[-1] + RETRY_DELAY_MS
    ]

    def rank_task(task: Task) -> tuple[int, int]:
        if task.code.is_withdrawn and task.state == "merging":
            return 0, task.code.first_revision
        return 1 if task.state == "waiting" else 2, task.priority

    return sorted(due, key=rank_task)


def _list_queued_tasks(peer: LocalPeer) -> list[Task]:
    """Return the tasks that need a step of their merge queue."""
    store = peer.home[TaskStore]
    queued = store.list_awaiting_merge_queue()
    for queue in peer.home[MergeQueueStore].list_unsettled():
        if is_baseline_due(queue) and all(task.code.queue != queue.id for task in queued):
            # The submitter waits for the baseline, so it must not wait for a running predecessor.
            members = store.list_by_queue(queue.id)
            waiting = [task for task in members if task.state == "waiting"]
            if not any(task.awaiting_approval for task in members):
                queued = [*queued, *[task for task in waiting if task.code.needs_baseline][:1]]
    return queued


def fail_without_predecessor(peer: LocalPeer, task: Task) -> bool:
    """Fail a `merging` task whose predecessor can no longer land, and return whether it did."""
    for other in list_missing_predecessors(peer, task):
        if other.is_finished:
            outcome = "failed" if other.state == "failed" else "was cancelled"
            reason = f"its dependency {other.id[:8]} {outcome}"
            return _apply_event(peer, task, "failed permanently", reason=reason)
    return False


def record_baseline(
    peer: LocalPeer, queue: MergeQueue, failure: str = "", check: CheckSummary | None = None
) -> bool:
    """Record the result of the repository's setup and check on the user's commit.

    After a failure, every task that was ready for the merge queue needs the user.

    Args:
        peer: The local peer.
        queue: The queue, as it was before the commands ran.
        failure: A description of the failure, or "" if the commands passed.
        check: The failed command's status and output, for the tasks' metadata.
    """
    current = peer.home[MergeQueueStore].find(queue.id)
    if current is None or current.coordinator or not is_baseline_due(current):
        return False
    if not _has_same_baseline_inputs(current.state, queue.state):
        return False
    queued = [task for task in _list_queued_tasks(peer) if task.code.queue == queue.id]
    current = _update_queue(peer, current, baseline="failed" if failure else "passed")
    if failure:
        for task in queued:
            _pause_task(peer, task, f"before any task, {failure}", check)
        return True
    _resume_paused_tasks(peer, current)
    for task in queued[:1]:  # The submitter learns of the queue only through a task's record.
        peer.home[TaskStore].update(task.row_id, reason="")
    return True


def record_task_baseline(
    peer: LocalPeer,
    queue: MergeQueue,
    task: Task,
    failure: str = "",
    check: CheckSummary | None = None,
) -> bool:
    """Let a task start, or pause it because its own check command cannot be run.

    Args:
        peer: The local peer.
        queue: The queue, as it was before the command ran.
        task: The task, likewise.
        failure: A description of the failure, or "" if the command could be run.
        check: The failed command's status and output, for the task's metadata.
    """
    current = _reload_unchanged(peer, queue, task)
    if current is None:
        return False
    if failure:
        _pause_task(peer, current, f"before the task, {failure}", check)
        return True
    _update_code(peer, current, needs_baseline=False)
    peer.home[TaskStore].update(current.row_id, reason="", not_before_ms=0, interruptions=0)
    peer.home[TaskStore].promote_due(peer.clock.wall_ms())
    return True


def record_landing(
    peer: LocalPeer,
    queue: MergeQueue | None,
    task: Task,
    commit: str | None,
    metadata: ResultMetadata,
) -> bool:
    """Finish a task whose checks have passed, or send it to review if it has not been accepted.

    Args:
        peer: The local peer.
        queue: The queue as it was before the checks, or None for a task without a repository.
        task: The task, likewise.
        commit: The checked child of the queue's tip, or None if the task changes nothing.
        metadata: The task's new result metadata.
    """
    current = _reload_unchanged(peer, queue, task)
    if current is None:
        return False
    code = current.code
    columns: TaskChanges = {
        "result_metadata": metadata,
        "reason": "",
        "not_before_ms": 0,
        "interruptions": 0,
    }
    changes: dict[str, Any] = {"conflicts": 0, "failed_checks": 0, "needs_baseline": False}
    review_event = task.options.review_event
    if review_event and is_review_due(task):
        if queue is not None and needs_rebase_for_review(task):
            changes |= {"saved": commit, "base": queue.state.tip}
        return _apply_event(peer, _update_code(peer, current, **changes), review_event, **columns)
    if commit is not None and len(code.landed) >= MAX_LANDED_COMMITS:
        reason = f"a task can have at most {MAX_LANDED_COMMITS} commits; submit a new one"
        return _apply_event(peer, current, "failed permanently", reason=reason)
    changes |= {"saved": None, "is_withdrawn": False, "formerly_landed": ()}
    if commit is not None:
        assert queue is not None
        revision = _update_queue(
            peer, peer.home[MergeQueueStore].get(queue.id), tip=commit
        ).state.revision
        columns["result_metadata"] = replace(metadata, commit=commit)
        changes |= {"landed": (*code.landed, commit), "last_revision": revision}
        if not (code.landed and code.first_revision):
            changes |= {"first_revision": revision, "parent": queue.state.tip}
    current = _update_code(peer, current, **changes)
    is_done = _apply_event(peer, current, "done" if commit is None else "landed", **columns)
    credit_verified_result(peer, current)
    return is_done


def needs_rebase_for_review(task: Task) -> bool:
    """Return whether a result that is due for review has a base which this peer did not assign.

    Its worker may have forged that base, so only the commit on the tip shows what would land.
    """
    return is_review_due(task) and task.code.base is None


def is_review_due(task: Task) -> bool:
    """Return whether a result that passes its checks goes to review instead of landing."""
    is_accepted = task.result_metadata.accepted or task.code.is_withdrawn
    return bool(task.options.review_event) and not is_accepted


def may_have_landed_elsewhere(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task that has never landed here may have landed in a lost term.

    A submitter that was restored from a backup runs tasks again that its user has since merged.
    """
    outcomes = [attempt.outcome for attempt in peer.home[TaskStore].list_attempts(task)]
    return task.term > 1 and "landed" not in outcomes


def record_manual_merge(
    peer: LocalPeer, queue: MergeQueue, task: Task, commits: Sequence[str] = ()
) -> bool:
    """Finish a task whose `commits` turned out to be in the user's new commit."""
    current = _reload_unchanged(peer, queue, task)
    return current is not None and _finish_merged_task(peer, current, commits)


def record_conflict(
    peer: LocalPeer, queue: MergeQueue, task: Task, paths: str, *, has_leftovers: bool = False
) -> bool:
    """Return a result that conflicts with the integration branch to its agent, or fail the task.

    Args:
        peer: The local peer.
        queue: The queue, as it was before the merge.
        task: The task, likewise.
        paths: A short list of the affected files.
        has_leftovers: Whether the result still has the markers of an earlier conflict.
    """
    current = _reload_unchanged(peer, queue, task)
    if current is None:
        return False
    current = _update_code(peer, current, conflicts=min(current.code.conflicts + 1, MAX_CONFLICTS))
    if has_leftovers:
        reason = f"conflict markers are left in {paths}"
        note = "Your result was not accepted. Remove the conflict markers that are left in:"
    else:
        reason = f"its changes conflict with newer commits in {paths}"
        note = "Your result conflicts with changes that were accepted while you worked, in:"
    metadata = _drop_verdicts(current)
    is_final = current.code.conflicts >= MAX_CONFLICTS
    note = f"{note}\n{quote_untrusted(paths)}"
    return _return_to_agent(peer, current, "conflicted", reason, note, metadata, is_final)


def record_failed_check(
    peer: LocalPeer,
    queue: MergeQueue | None,
    task: Task,
    reason: str,
    metadata: ResultMetadata | None,
) -> bool:
    """Return a result that failed a check or was refused to its agent, or fail the task.

    Args:
        peer: The local peer.
        queue: The queue as it was before the check, or None for a task without a repository.
        task: The task, likewise.
        reason: A description of the failure, which the agent receives.
        metadata: The task's new result metadata with the check's output, or None if none ran.
    """
    current = _reload_unchanged(peer, queue, task)
    if current is None:
        return False
    failed_checks = min(current.code.failed_checks + 1, MAX_FAILED_CHECKS)
    current = _update_code(peer, current, failed_checks=failed_checks)
    note = f"Your result was not accepted:\n{quote_untrusted(reason)}"
    if queue is not None and metadata is not None:
        note += (
            "\nIt was checked in a fresh checkout, together with the other accepted changes. Your"
            " working directory now has those changes too."
        )
    metadata = _drop_verdicts(current) if metadata is None else replace(metadata, accepted=False)
    is_final = current.code.failed_checks >= MAX_FAILED_CHECKS
    return _return_to_agent(peer, current, "refused", reason, note, metadata, is_final)


def record_failed_work(peer: LocalPeer, task: Task, fingerprints: Sequence[str]) -> None:
    """Remember work that has failed a check, so that a later pass counts as a repeat."""
    if current := _reload_unchanged(peer, None, task):
        known = dict.fromkeys(filter(None, (*current.code.failed_work, *fingerprints)))
        _update_code(peer, current, failed_work=tuple(known)[-MAX_FAILED_WORK:])


def record_invalid_result(peer: LocalPeer, task: Task, reason: str) -> bool:
    """Count an attempt whose result from another peer is damaged or forged as an error."""
    current = _reload_unchanged(peer, None, task)
    if current is None:
        return False
    failures = current.failed_attempts + 1
    event: Event = "failed permanently" if failures >= tasks.MAX_ATTEMPTS else "failed"
    retry_at_ms = peer.clock.wall_ms() + tasks.retry_backoff_ms(failures)
    reason = one_line(reason, _MAX_REASON_CHARS)
    columns: TaskChanges = {
        "reason": reason,
        "failed_attempts": failures,
        "not_before_ms": retry_at_ms,
        "result": None,
        "result_metadata": NO_METADATA,
    }
    return _apply_event(peer, current, event, **columns)


def fail_task(peer: LocalPeer, task: Task, reason: str) -> bool:
    """Fail a task that cannot go through the merge queue until the user has done something."""
    current = _reload_unchanged(peer, None, task)
    return current is not None and _apply_event(peer, current, "failed permanently", reason=reason)


def postpone_task(
    peer: LocalPeer, task: Task, reason: str, reason_code: ReasonCode = "", *, is_error: bool
) -> None:
    """Leave a task where it is, because its baseline, check or landing cannot run now.

    Args:
        peer: The local peer.
        task: The task, as it was before the step.
        reason: The explanation to show to the user.
        reason_code: The code of the reason.
        is_error: Whether the step went wrong, rather than waiting for something. The task fails
            after `MAX_ERRORS` such steps.
    """
    current = _reload_unchanged(peer, None, task)
    if current is None:
        return
    errors = current.interruptions + is_error
    reason = one_line(reason, _MAX_REASON_CHARS)
    if is_error and errors >= MAX_ERRORS:
        _apply_event(peer, current, "failed permanently", reason=reason)
    else:
        peer.home[TaskStore].update(
            current.row_id,
            reason=reason,
            reason_code=reason_code,
            not_before_ms=peer.clock.wall_ms() + RETRY_DELAY_MS,
            interruptions=errors,
        )


def is_current(peer: LocalPeer, queue: MergeQueue | None, task: Task) -> bool:
    """Return whether a step that started from this copy of a task and its queue still counts."""
    return _reload_unchanged(peer, queue, task) is not None


def _reload_unchanged(peer: LocalPeer, queue: MergeQueue | None, task: Task) -> Task | None:
    """Return a task's current row, or None if the task or its branch has moved on."""
    if not peer.home[TaskStore].exists(task.id):
        return None
    current = peer.home[TaskStore].get(task.id)
    if current.is_replica or _identify_step(current) != _identify_step(task):
        return None
    if queue is not None:
        state = peer.home[MergeQueueStore].get(queue.id).state
        if state.tip != queue.state.tip or not _has_same_baseline_inputs(state, queue.state):
            return None
    return current


def _has_same_baseline_inputs(first: MergeQueueState, second: MergeQueueState) -> bool:
    return (first.root, first.clone, first.config) == (second.root, second.clone, second.config)


def _identify_step(task: Task) -> Sequence[object]:
    return task.term, task.attempt, task.state, task.code.queue, task.code.saved, task.code.landed


def list_missing_predecessors(peer: LocalPeer, task: Task) -> list[Task]:
    """Return the predecessors of a `merging` task whose code is not on its integration branch."""
    if task.state != "merging" or task.code.queue is None or task.code.merged:
        return []
    return [
        other
        for other in peer.home[TaskStore].list_dependencies(task)
        if other.code.queue == task.code.queue
        and other.state != "done"
        and not (other.code.landed or other.code.merged)
    ]


def _return_to_agent(
    peer: LocalPeer,
    task: Task,
    event: Event,
    reason: str,
    note: str,
    metadata: ResultMetadata,
    is_final: bool,
) -> bool:
    if task.code.merged:  # The user has the work, so the rebuilt branch can do without it.
        return _finish_merged_task(peer, task)
    columns: TaskChanges = {
        "result_metadata": metadata,
        "reason": one_line(reason, _MAX_REASON_CHARS),
    }
    peer.home[TaskStore].set_outcome(task, tasks.EVENT_OUTCOMES[event])
    peer.home[TaskStore].add_note(task, "", note, peer.clock.wall_ms())
    if is_final:
        peer.home[EventStore].append_transition(task, event, peer.clock.wall_ms())
        return _apply_event(peer, task, "failed permanently", **columns)
    task = _update_code(peer, task, needs_baseline=False)
    columns.update({"result": None, "not_before_ms": 0})
    return _apply_event(peer, task, event, **columns)


def _finish_merged_task(peer: LocalPeer, task: Task, commits: Sequence[str] = ()) -> bool:
    landed = tuple(commits or filter(None, [task.code.saved]))
    changes = {"saved": None, "is_withdrawn": False, "first_revision": 0, "last_revision": 0}
    task = _update_code(peer, task, merged=True, landed=landed, needs_baseline=False, **changes)
    return _apply_event(peer, task, "done", reason="")


def _drop_verdicts(task: Task) -> ResultMetadata:
    """Return a task's result metadata without the check's and the reviewer's verdict."""
    return replace(task.result_metadata, check=None, review=None, accepted=None)


def _pause_task(peer: LocalPeer, task: Task, failure: str, check: CheckSummary | None) -> None:
    reason = one_line(failure, _MAX_REASON_CHARS)
    question = (
        f"The initial check failed: {reason}. Commit a fix and run `peer task rebase`, or continue"
        f" anyway with `peer task retry {task.id[:8]} --start-anyway`."
    )
    metadata = replace(task.result_metadata, check=check)
    task = _update_code(peer, task, needs_baseline=True)
    columns: TaskChanges = {
        "reason": reason,
        "question": question,
        "not_before_ms": 0,
        "result_metadata": metadata,
    }
    _apply_event(peer, task, "baseline failed", **columns)


def _resume_paused_tasks(peer: LocalPeer, queue: MergeQueue) -> None:
    for task in peer.home[TaskStore].list_by_queue(queue.id):
        if is_paused_by_baseline(task):
            _resume_task(peer, task)


def _resume_task(peer: LocalPeer, task: Task) -> None:
    """Put a paused task back where it was: in the merge queue if it has a result."""
    metadata = replace(task.result_metadata, check=None)
    event: Event = "answered" if task.result is None else "enqueued"
    _apply_event(peer, task, event, reason="", result_metadata=metadata)


def _withdraw_task(peer: LocalPeer, task: Task) -> None:
    """Make a task's landed commits its saved work, and queue it again if it is done."""
    former = task.code.landed if task.state == "done" else ()
    code = replace(_withdraw_code(task.code), is_withdrawn=bool(former), formerly_landed=former)
    peer.home[TaskStore].set_code(task, code)
    if task.state == "done":
        _apply_event(peer, task, "enqueued", reason="the merge queue is being rebuilt")


def _withdraw_code(code: TaskCode) -> TaskCode:
    # The task's earlier commits are ancestors of `saved`; see `saved_work.merge_saved_work`.
    saved = code.saved or code.landed[-1]
    return replace(code, saved=saved, landed=(), is_withdrawn=code.saved is None, parent=None)


def _apply_event(peer: LocalPeer, task: Task, event: Event, **changes: Unpack[TaskChanges]) -> bool:
    return peer.home[TaskStore].apply_event(task, event, peer.clock.wall_ms(), **changes)


def _update_code(peer: LocalPeer, task: Task, **changes: Any) -> Task:
    code = replace(task.code, **changes)
    if code == task.code:
        return task
    peer.home[TaskStore].set_code(task, code)
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def _update_queue(peer: LocalPeer, queue: MergeQueue, **changes: Any) -> MergeQueue:
    queue = queue._replace(state=replace(queue.state, revision=queue.state.revision + 1, **changes))
    peer.home[MergeQueueStore].put(queue)
    return queue
