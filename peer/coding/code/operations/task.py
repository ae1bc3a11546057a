"""Review the code of tasks, and take it over. Each `id` may be a prefix of a task's ID.

The functions import their dependencies lazily, because every list of operations loads this module.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

from peer.coding.code.results import refresh_results
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import (
    await_saved_work,
    read_other_work,
    refuse_other_machines,
    start_worker_for,
    sync_tasks,
)
from peer.interfaces.formatting.output import sanitize_line
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Id, Param
from peer.platform.shell import quote_argument
from soma_protocol.errors import NotFoundError, SomaError, TimedOutError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.coding.code.merging.errors import QueueFailure
    from peer.coding.code.merging.outcome import MergeOutcome
    from peer.coding.code.merging.results import FetchResult
    from peer.coding.tasks.views.models import TaskSummary
    from peer.home.local_peer import LocalPeer

Branch = Annotated[str, Param(metavar="BRANCH")]
_SAVE_WAIT_MS = 20_000


@operation(
    "task diff",
    callers=("agent",),
    is_query=True,
    examples=["peer task diff", "peer task diff k3vab2c7 --stat"],
)
def read_diff(
    peer: LocalPeer,
    id: Id = "",
    *,
    stat: bool = False,
    path: Annotated[str, Param(metavar="PATH")] = "",
    into: Branch = "",
) -> Result[Any]:
    """Show the change of one task, or of all tasks that can be merged.

    The output is not for `git apply`.

    Note: Control characters appear as codes such as <1b>. It ends with the evidence, changed tests
    and the files that need your acceptance.

    Args:
        stat: List the changed files without their patches.
        path: Only this file, even if it is large.
        into: Use this branch instead of the tasks' own.

    Returns:
        The change, whose paths and patches are untrusted. Unless `stat` is set, `merge_tasks`
        refuses these tasks if they change after this call.
    """
    from peer.coding.code.merging import diff, merge
    from peer.coding.code.merging.commit_message import list_commit_messages
    from peer.coding.code.views.diff import format_diff
    from peer.coding.code.views.merge import list_other_repositories
    from peer.coding.tasks.policy.acceptance import record_shown

    if path and not id:
        raise UsageError("--path shows a file of one task; add the task's ID")
    if id and (result := read_other_work(peer, id, "diff", stat=stat, path=path, into=into)):
        return result
    warning = sync_tasks(peer)
    store = peer.home[TaskStore]
    warning = (_await_work(peer, id) if id else None) or warning
    if path:
        change = diff.read_file_diff(peer, store.get(id), path)
        if not change.files:
            raise NotFoundError(
                f"task {id[:8]} changes no file named {path!r}",
                f"list its files with `peer task diff {id[:8]} --stat`",
            )
    else:
        if id and not into:
            change = diff.read_task_diff(peer, store.get(id), is_review=not stat)
        else:
            refresh_results(peer)
            tasks, _ = merge.select_tasks(peer, [id] if id else [], into)
            change = diff.read_unmerged_diff(peer, tasks, into=into, is_review=not stat)
        messages = [list_commit_messages(peer, task) for task in map(store.get, change.tasks)]
        change = replace(change, messages=tuple(each for group in messages for each in group))
        shown_ids = {*change.evidence, *(finding.task for finding in change.findings)}
        record_shown(peer, shown_ids, change.findings)
    document = change.to_json()
    for file in document["files"] if stat else ():
        del file["patch"]
    warnings = [warning, *([] if id else list_other_repositories(peer))]
    others, error = _split_failures(change.failures)
    lines = format_diff(change, with_patches=not stat)
    return Result(change, lines, [*warnings, *others], document, error)


def _await_work(peer: LocalPeer, id: str) -> str | None:
    """Wait for a cancelled task's files. Return a warning if only earlier work has arrived."""
    task = peer.home[TaskStore].get(id)
    # Another machine that has missed this time is off or slow, so later commands do not wait.
    cancelled_ms = task.pending_commands[-1].at if task.pending_commands else task.since_ms
    age_ms = abs(peer.clock.wall_ms() - cancelled_ms) if task.slot is None else 0
    delay = await_saved_work(peer, task, _SAVE_WAIT_MS - age_ms)
    task = peer.home[TaskStore].get(id)
    if delay and not (task.latest_commit or task.result_metadata.files):
        raise TimedOutError(delay, "try again later")
    return delay


def _split_failures(failures: Sequence[QueueFailure]) -> tuple[list[str], SomaError | None]:
    """Return the failure with the highest exit code as an error, and the others as warnings."""
    if not failures:
        return [], None
    *others, worst = sorted(failures, key=lambda failure: failure.error.exit_code)
    error = SomaError(worst.describe())
    error.exit_code = worst.error.exit_code
    return [failure.describe() for failure in others], error


def merge_tasks(
    peer: LocalPeer,
    ids: Sequence[str] = (),
    *,
    into: str = "",
    pull_request: bool = False,
    recheck: bool = True,
    reviewed: Mapping[str, Sequence[str]] | None = None,
    verify: bool = True,
    log: Callable[[str], None] = lambda line: None,
) -> MergeOutcome:
    """Replay done tasks onto the user's branch, as commits of the user, after checking them.

    A task that continues changes that are still uncommitted changes only the working tree.

    Args:
        peer: The submitter.
        ids: The ids of tasks, or prefixes. Their predecessors are merged too. By default, all
            done tasks are merged, or only those of the current repository if it has tasks.
        into: The branch to merge into, instead of the tasks' own. Without `ids`, only the tasks
            of the current directory's repository are merged.
        pull_request: Open or update a pull request instead. `into` is then a remote's branch.
        recheck: Repeat the checks that another coordinator reports as passed.
        reviewed: The commits that the user has reviewed, by task id, for every task to merge.
            By default, the latest `read_diff` of each task applies.
        verify: Whether to run the `pre-commit` and `commit-msg` hooks.
        log: Receives progress messages.

    Raises:
        SomaError: A task conflicts, fails a check, would overwrite a file or has changed since
            its review. If another branch was merged or has failed too, the outcome's `failures`
            have the errors instead.
        UsageError: A task is not done, or its repository is unusable.
    """
    from peer.coding.code.merging import merge

    deliver = merge.merge_tasks
    if pull_request:
        from peer.coding.forge.pull_requests.publish import publish_tasks

        deliver = publish_tasks
    outcome = deliver(
        peer,
        ids,
        into=into,
        recheck=recheck,
        reviewed=reviewed,
        verify=verify,
        log=log,
    )
    start_worker_for(peer, ())
    return outcome


@operation("task rebase", callers=("form",), publishes=True, examples=["peer task rebase"])
def rebase_tasks(peer: LocalPeer, id: Id = "", *, into: Branch = "") -> Result[list[TaskSummary]]:
    """Rebuild unmerged tasks on your latest commit.

    A task that conflicts or fails its check goes back to its agent.

    Note: With ID, only the tasks with the same branch and coordinator are rebuilt. A task from
    `peer do --uncommitted` needs its ID, and gets your current working tree.

    Args:
        into: Move the tasks to this branch.

    Returns:
        The tasks that are being rebuilt. A branch that cannot be rebuilt is left out; the result
        of `rebase_tasks.run` has its `error`.
    """
    from peer.coding.code.merging.rebase import rebase_queues

    refuse_other_machines(peer, [id] if id else [])
    notes: list[str] = []
    failures: list[QueueFailure] = []
    firsts = rebase_queues(peer, id, notes.append, into=into, failures=failures)
    idle = "no task was rebuilt" if notes or failures else "no task is behind your branch"
    queues = [peer.home[MergeQueueStore].get(task.code.queue) for task in firsts]
    base = "working tree" if any(task.options.uncommitted for task in firsts) else "latest commit"
    names = [peer.short_name(task.coordinator or peer.address) for task in firsts]
    lines = [
        f"{sanitize_line(name)} rebuilds the tasks on your {base}"
        + (" once it receives this command" if task.pending_action else "")
        for name, task in zip(names, firsts, strict=True)
    ]
    lines.append("follow them with `peer task list`" if firsts else idle)
    rebuilt = [
        task
        for queue in queues
        for task in peer.home[TaskStore].list_by_queue(queue.id)
        if task.state not in ("failed", "cancelled", "running") and not task.is_merged
    ]
    others, error = _split_failures(failures)
    document = {"coordinators": names, "failures": failures}
    return Result(start_worker_for(peer, rebuilt), lines, [*notes, *others], document, error)


@operation(
    "task fetch",
    callers=("agent",),
    examples=[
        "peer task fetch k3vab2c7",
        "peer task fetch k3vab2c7 --branch fixed",
        "peer task fetch k3vab2c7 --into ~/other-clone",
    ],
)
def fetch_task(
    peer: LocalPeer,
    id: Id,
    *,
    into: Annotated[str, Param(metavar="DIR")] = "",
    branch: Annotated[str, Param(metavar="NAME")] = "",
) -> Result[FetchResult]:
    """Copy the commits and files that a task produced.

    Existing branches and files are never overwritten.

    Note: Commits go on a branch of the task's repository.

    Args:
        into: Another clone, or a folder for files  [this folder]
        branch: Name of the branch to create.

    Raises:
        NotFoundError: The task has produced neither files nor commits.
        UsageError: A target file or branch already exists.
        HumanNeededError: The result has a file that needs acceptance.
    """
    from peer.coding.code.merging.results import fetch_result

    refuse_other_machines(peer, [id], "show")
    warning = _await_work(peer, id)
    fetched = fetch_result(peer, id, into or None, branch or None)
    return Result(fetched, _format_fetched(fetched), [warning])


def _format_fetched(fetched: FetchResult) -> Iterator[str]:
    yield from fetched.files
    if fetched.branch:
        git = f"git -C {quote_argument(fetched.repo)}"
        name = quote_argument(fetched.branch)
        yield f"branch {fetched.branch} in {fetched.repo}; review and merge it with:"
        yield f"  {git} diff HEAD...{name}"
        yield f"  {git} merge {name}"
