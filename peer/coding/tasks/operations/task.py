"""List, show and control tasks. Each `id` may be a prefix of a task's ID.

The functions raise `NotFoundError` for an unknown task, and `UsageError` for an ambiguous prefix or
a task whose state does not allow the change. They import their dependencies lazily, because
`peer task list` loads this module.

They also take any other ID on the board, and then return its row, or the JSON of its holder's
output. An agent reaches its own tasks only in that way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING, Annotated, Any

from peer.coding.code.results import offer_results, refresh_results
from peer.coding.tasks.formatting.tasks import (
    format_remote_tasks,
    format_task_details,
    format_task_list,
)
from peer.coding.tasks.progress.freshness import find_record_lag, format_lag
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.session_tasks import mark_seen_by_caller
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.syncing import (
    find_other_work,
    read_other_work,
    refuse_other_machines,
    start_worker_for,
    sync_tasks,
)
from peer.coding.tasks.views import tasks as views
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.agent_facts import is_agent_home
from peer.home.caller import require_user
from peer.home.text import Row
from peer.home.validation import parse_label
from peer.interfaces.formatting.output import ID_CHARS, Verbatim, bold, sanitize_line, sanitize_text
from peer.interfaces.operation import CallerKind, Note, Result, operation
from peer.interfaces.parameters import Attempt, ChatMessage, Id, Param, Text
from peer.interfaces.views.action_items import list_remote_tasks
from soma_protocol.errors import ShareError, SomaError, TimedOutError, UsageError
from soma_protocol.messages import Control, ControlAction
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.agents.requests.kinds import RequestSummary
    from peer.coding.tasks.policy.acceptance import Finding
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer
    from peer.home.text import Row

Count = Annotated[int, Param(bounds=(1, 100_000))]
_STEERING_CALLERS: Sequence[CallerKind] = ("agent", "form", "chat")


@operation(
    "task list",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer task list", "peer task list --watch", "peer task list --all --label docs"],
)
def list_tasks(
    peer: LocalPeer,
    *,
    everything: Annotated[bool, Param("--all")] = False,
    label: Annotated[str, Param(metavar="L")] = "",
    limit: Count = 20,
) -> Result[Sequence[TaskSummary | RequestSummary]]:
    """List unfinished, failed and unmerged tasks, newest first.

    Note: A failed task stays in the list until you retry it or dismiss it with `peer task cancel`.

    Args:
        everything: Include finished and cancelled tasks.
        label: Only tasks with this label.
        limit: Maximum number of tasks.

    Returns:
        The local tasks, and then the board's rows for those of the user's other machines.
    """
    if is_agent_home(peer.home):
        from peer.coding.tasks.views.agents_tasks import list_agents_tasks

        own = [
            task
            for task in list_agents_tasks(peer)
            if everything or task.state not in ("done", "cancelled")
            if label in ("", *task.labels)
        ]
        return Result(own[:limit], format_task_list(own[:limit], len(own), everything=everything))
    warning = sync_tasks(peer) or find_record_lag(peer)
    refresh_results(peer)
    tasks = [
        views.summarize_task(peer, task)
        for task in views.select_tasks(peer, everything, label, limit)
    ]
    total = views.count_tasks(peer, everything, label)
    listed, gaps = list_remote_tasks(peer, include_finished=everything)
    remote = [
        row
        for row in listed[::-1]
        if parse_label(label) in ("", *row.labels)
        if not peer.home[TaskStore].exists(row.id)  # The local copy has more details.
    ]
    lines = chain(
        format_task_list(tasks, total, everything=everything) if tasks or not remote else (),
        format_remote_tasks(remote, limit),
    )
    rows = [*tasks, *(row.to_json() | {"text": row.text} for row in remote[:limit])]
    return Result([*tasks, *remote[:limit]], lines, [warning, *gaps], json=rows)


def get_task(peer: LocalPeer, id: str, *, for_review: bool = False) -> TaskSummary:
    """Return a task with all of its details, as far as this machine has received them.

    Args:
        peer: The local peer.
        id: The task's ID.
        for_review: Whether to add the commit `messages` to its details, which runs git.
    """
    from peer.coding.tasks.views.results import is_unmerged
    from peer.coding.tasks.views.task_details import get_task_details

    if for_review:
        refresh_results(peer)
    task = peer.home[TaskStore].get(id)
    if peer.home[TransferStore].has_pending():
        from peer.coding.tasks.transfer.artifacts import unpack_pending

        # This completes the task's folder. Its record can be shown in any case.
        with suppress(OSError, SomaError):
            task = unpack_pending(peer, task)
    if task.code.landed and task.code.queue in peer.home[MergeQueueStore].list_changed():
        refresh_results(peer)  # The worker has not yet published the branch that is shown.
    details = get_task_details(peer, task)
    if task.method == PLAN and task.is_own and task.result is not None:
        from peer.coding.tasks.views.drafts import get_draft_details

        details |= get_draft_details(peer, task)
    elif for_review and task.is_own and (is_unmerged(task) or task.state == "review"):
        details |= _get_review_details(peer, task)
    return views.summarize_task(peer, task, details)


def _get_review_details(peer: LocalPeer, task: Task) -> Row:
    """Return the commit `messages` of an own result that awaits a review or a merge."""
    if peer.home[MergeQueueStore].find(task.code.queue) is None:
        return {}
    from peer.coding.code.merging.commit_message import list_commit_messages

    messages = []
    with suppress(SomaError):  # The commits may not have arrived.
        messages = [message.to_json() for message in list_commit_messages(peer, task)]
    return {"messages": messages}


@operation(
    "task show",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer task show k3vab2c7", "peer task show k3va --json"],
)
def show_task(peer: LocalPeer, id: Id) -> Result[Any]:
    """Show the details of a task.

    Note: These include its state, attempts, events, cost, notes, files and result.
    """
    if result := read_other_work(peer, id, "show"):
        return result
    lag = sync_tasks(peer) or find_record_lag(peer)
    task = get_task(peer, id, for_review=True)
    task = replace(task, details=task.details | {"outdated": lag})

    def record_draft() -> None:
        if draft := task.details.get("draft"):
            from peer.coding.tasks.submission.drafts import record_shown

            record_shown(peer, task.id, draft["hash"])

    return Result(task, chain(format_lag(lag), format_task_details(task)), on_shown=record_draft)


@operation(
    "task log",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer task log k3va -n 100", "peer task log k3va --follow"],
)
def read_log(
    peer: LocalPeer, id: Id, *, lines: Annotated[int, Param("-n", bounds=(1, 100_000))] = 20
) -> Result[Any]:
    """Print the last lines of a task's log, or follow it live.

    Note: With --follow, another peer sends its output while you watch. Ctrl-C leaves the task
    running. To talk to its agent too, use `peer task attach`.

    Args:
        lines: Number of lines.
    """
    from peer.coding.tasks.transfer.attempt_logs import read_last_lines
    from peer.coding.tasks.transfer.live_output import is_output_current

    if result := read_other_work(peer, id, "log", lines=lines):
        return result._replace(value=result.value.get("lines", []), json=result.value)
    task, warning = get_task(peer, id), None
    log = read_last_lines(task.details["folder"], lines)
    if not is_output_current(peer, peer.home[TaskStore].get(task.id)):
        warning = "the task is running on another peer; add --follow for its latest output"
    # The log is untrusted, so commands in it are not completed.
    return Result(log, (Verbatim(sanitize_text(line)) for line in log), [warning], {"lines": log})


@operation(
    "task tell",
    callers=(*_STEERING_CALLERS, "outsider"),
    examples=['peer task tell k3vab2c7 "leave the old plans alone"'],
)
def tell_task(
    peer: LocalPeer, id: Id, text: Text, *, chat_message: ChatMessage = ""
) -> Result[Any]:
    """Send TEXT as a note to the agent that runs or will run a task."""
    return _order(peer, id, "tell", text, chat_message=chat_message)


@operation(
    "task answer", callers=_STEERING_CALLERS, examples=['peer task answer k3vab2c7 "use blue"']
)
def answer_task(
    peer: LocalPeer, id: Id, text: Text, *, chat_message: ChatMessage = ""
) -> Result[Any]:
    """Answer the question of a task's agent with TEXT.

    Note: The agent resumes its work and receives TEXT.
    """
    return _order(peer, id, "answer", text, chat_message=chat_message)


@operation(
    "task reject",
    callers=("form", "chat"),
    examples=['peer task reject k3vab2c7 "the second table is missing"'],
)
def reject_task(
    peer: LocalPeer, id: Id, text: Text, *, chat_message: ChatMessage = "", attempt: Attempt = None
) -> Result[Any]:
    """Reject a result or a plan, with TEXT as feedback.

    A done task can be rejected until you merge it.

    Note: The agent resumes its work and receives TEXT. A done task gets a follow-up commit.
    """
    return _order(peer, id, "reject", text, attempt, chat_message=chat_message)


@operation(
    "task cancel", callers=(*_STEERING_CALLERS, "outsider"), examples=["peer task cancel k3vab2c7"]
)
def cancel_task(
    peer: LocalPeer,
    id: Id,
    *,
    reason: Annotated[str, Param(metavar="TEXT", is_text=True)] = "",
    plan: bool = False,
    chat_message: ChatMessage = "",
) -> Result[Any]:
    """Cancel a task, or dismiss one that failed.

    Note: Its agent is stopped. Its files are kept for `peer task diff`, `fetch` and `retry`.

    Args:
        reason: The reason for cancelling the task.
        plan: Apply to all tasks of this task's plan.
    """
    from peer.coding.tasks.orders import apply_order
    from peer.coding.tasks.submission.commands import cancel_plan

    options = {"chat_message": chat_message} if chat_message else None
    if plan:
        refuse_other_machines(peer, [id], "cancel")
        stored = cancel_plan(peer, id, reason)
    elif result := _order_other_work(peer, id, "cancel", reason, options=options):
        return result
    elif (task := peer.home[TaskStore].get(id)).pending_action == "cancel":
        stored = [task]  # The caller asks again for the confirmation.
    else:
        stored = [apply_order(peer, id, Control(action="cancel", text=reason, options=options))]
    mark_seen_by_caller(peer, stored)
    tasks = start_worker_for(peer, stored)
    return _report(tasks, "is cancelled", [*_list_leftovers(stored[0], tasks)], is_plan=plan)


def await_cancellation(peer: LocalPeer, result: Result[Any], *, is_plan: bool) -> Result[Any]:
    """Wait briefly for the coordinators of `cancel_task`. An error says that one has not agreed."""
    if not (isinstance(result.value, list) and any(task.pending_action for task in result.value)):
        return result
    from peer.coding.tasks.orders import confirm_order
    from peer.interfaces.orders import poll

    ids = [task.id for task in result.value]
    poll(peer, lambda: all(confirm_order(peer, id, "cancel") for id in ids))
    tasks = [views.summarize_task(peer, peer.home[TaskStore].get(id)) for id in ids]
    error: SomaError | None = None
    for task in tasks:
        if (outcome := confirm_order(peer, task.id, "cancel")) is None:
            problem = f"the cancellation is pending: it waits for {task.coordinator} to confirm it"
            error = TimedOutError(sanitize_line(problem), "watch it with `peer task list`")
        elif not outcome.is_applied:
            raise SomaError(sanitize_line(outcome.text))
    notes = [line for line in result.lines if isinstance(line, Note)]
    return _report(tasks, "is cancelled", notes, is_plan=is_plan)._replace(error=error)


def _list_leftovers(first: Task, tasks: Sequence[TaskSummary]) -> Iterator[Note]:
    """Yield a note on each thing that a cancellation leaves in place."""
    if first.origin.is_handoff:
        yield Note(f"`peer handoff back {first.id[:ID_CHARS]}` returns any work that it has saved")
    requests = filter(None, (task.pull_request for task in tasks))
    for url in dict.fromkeys(request.url for request in requests if request.state == "open"):
        yield Note(sanitize_line(f"{url} stays open; close it there"))


@operation(
    "task retry",
    callers=("agent", "form"),
    examples=["peer task retry k3vab2c7", "peer task retry k3va --start-anyway"],
)
def retry_task(
    peer: LocalPeer,
    id: Id,
    *,
    plan: bool = False,
    budget: Annotated[
        float | None, Param(metavar="DOLLARS", is_user_only=True, label="Budget in dollars")
    ] = None,
    start_anyway: bool = False,
) -> Result[Any]:
    """Restart a task that failed, was cancelled or could not start.

    Note: Tasks that failed only because they depended on this one are restarted too.

    Args:
        plan: Apply to all tasks of this task's plan.
        budget: New budget of the task or plan, including the cost so far.
        start_anyway: Start although setup or check fail on your own commit.

    Returns:
        The restarted tasks.
    """
    from peer.coding.tasks.orders import apply_order
    from peer.coding.tasks.submission import commands

    if start_anyway and plan:
        raise UsageError(
            "--start-anyway already resumes all tasks of the repository; remove --plan"
        )
    if plan:
        refuse_other_machines(peer, [id], "cancel")
        stored = commands.retry_plan(peer, id, budget)
    else:
        data: Row = {"baseline": False} if start_anyway else {}
        if budget is not None:
            data["budget"] = commands.validate_new_budget(peer, budget)
        if result := _order_other_work(peer, id, "retry", options=data):
            return result
        stored = [apply_order(peer, id, Control(action="retry", options=data))]
    return _report(start_worker_for(peer, stored), "is queued again", is_plan=plan)


@operation("task move", examples=["peer task move --from server --to desktop"])
def move_tasks(
    peer: LocalPeer,
    *,
    source: Annotated[str, Param("--from", "PEER")],
    destination: Annotated[str, Param("--to", "PEER")],
) -> Result[list[TaskSummary]]:
    """Give all your unmerged tasks on one coordinator to another.

    Finished work is kept, and running attempts continue.

    Note: A task that was submitted with --on then runs on the new peer.

    Args:
        source: The current coordinator.
        destination: The new coordinator.

    Returns:
        The moved tasks that had neither failed nor been cancelled.
    """
    from peer.coding.tasks.replication import takeover
    from peer.service.tick.hosts import tick_peer

    ended_ids = {task.id for task in peer.home[TaskStore].list_by_state(("failed", "cancelled"))}
    with suppress(ShareError):
        tick_peer(peer)  # The shared folder may hold later records of the old coordinator.
    tasks = start_worker_for(peer, takeover.move_tasks(peer, source, destination))
    lines = [
        f"{bold(task.id[:ID_CHARS])}  {'was sent' if task.state == 'submitted' else 'moved'} to "
        + sanitize_line(destination)
        for task in tasks
    ]
    return Result(
        [each for each in tasks if each.id not in ended_ids], lines, json={"tasks": tasks}
    )


def accept_results(
    peer: LocalPeer,
    ids: Sequence[str],
    paths: Sequence[str] = (),
    *,
    shown: Sequence[str] | None = None,
) -> list[Finding]:
    """Accept results that await review or have weak evidence, and files that are held back.

    Args:
        peer: The submitter.
        ids: The IDs of the tasks.
        paths: The `path` of each finding to accept, or a pattern of generated files.
        shown: The `digest` of each finding that the user has seen. By default, the latest diff
            applies.

    Returns:
        All findings of the tasks, including those that are still not accepted.

    Raises:
        UsageError: A task has no result or needs `accept_plan`, or a path has no finding.
        HumanNeededError: The caller is an agent, or a result has changed since it was shown.
    """
    from peer.coding.tasks.submission import accept

    require_user(peer.caller, "accept a result")
    tasks = list(dict.fromkeys(map(peer.home[TaskStore].get, ids)))
    findings = accept.accept_results(peer, tasks, paths, shown)
    offer_results(peer, tasks if paths else ())
    if not all(task.is_finished for task in tasks):
        start_worker_for(peer, ())
    return findings


def accept_plan(
    peer: LocalPeer,
    id: str,
    shown_hash: str | None = None,
    on_warning: Callable[[str], object] = lambda warning: None,
) -> tuple[list[TaskSummary], bool]:
    """Submit the plan that a task with the method `plan` has drafted.

    Args:
        peer: The submitter.
        id: The ID of that task.
        shown_hash: The task's `details["draft"]["hash"]` when the user read it. By default, the
            text must be the one that `show_task` last returned.
        on_warning: Called with each warning that `peer do` would print.

    Returns:
        The planned tasks, and False if they had been submitted before.

    Raises:
        UsageError: The task has no open draft, or the draft is invalid.
        HumanNeededError: The caller is an agent, or the user has not seen the current text.
    """
    from peer.coding.tasks.submission.drafts import accept_draft

    refresh_results(peer)
    submitted = accept_draft(peer, id, shown_hash)
    tasks = start_worker_for(peer, submitted.tasks)
    for warning in submitted.warnings:
        on_warning(warning)
    return tasks, submitted.is_new


def _order_other_work(
    peer: LocalPeer, id: str, action: ControlAction, text: str = "", **arguments: Any
) -> Result[Any] | None:
    if row := find_other_work(peer, id, action):
        from peer.interfaces.orders import order_work

        return order_work(peer, row.id, action, text, **arguments)
    return None


def _order(
    peer: LocalPeer,
    id: str,
    action: ControlAction,
    text: str,
    attempt: int | None = None,
    *,
    chat_message: str,
) -> Result[Any]:
    """Give an order with a text, and describe its effect."""
    from peer.coding.tasks.orders import CHANGES, apply_order

    options = {"chat_message": chat_message} if chat_message else None
    if result := _order_other_work(peer, id, action, text, attempt=attempt, options=options):
        return result
    order = Control(action=action, text=text, attempt=attempt, options=options)
    [task] = start_worker_for(peer, [apply_order(peer, id, order)])
    change = _describe_note(task) if action == "tell" else CHANGES[action]
    return Result(task, [format_change(task, change)])


def _describe_note(task: TaskSummary) -> str:
    if task.state == "running" and task.runner == task.worker:
        return f"{task.runner} receives the note at its next tick"
    if task.question is not None:
        return f"note saved; to resume the task: `peer task answer {task.id[:ID_CHARS]} TEXT`"
    return "note sent to the agent" if task.state == "running" else "note saved for the agent"


def _report(
    tasks: list[TaskSummary], change: str, notes: Sequence[Note] = (), *, is_plan: bool = False
) -> Result[list[TaskSummary]]:
    """Return the result of a change to one task, or to the tasks of a plan."""
    lines = [format_change(task, f"{task.name} {change}" if is_plan else change) for task in tasks]
    return Result(tasks, [*lines, *notes], json={"tasks": tasks} if is_plan else tasks[0].to_json())


def format_change(task: TaskSummary, change: str) -> str:
    """Return a task's ID with a change, unless the command still has to reach a coordinator."""
    if task.pending_action:
        change = f'"{task.pending_action}" takes effect when {task.coordinator} receives it'
    return f"{bold(task.id[:ID_CHARS])}  {sanitize_line(change)}"
