"""The dashboard's merge page, and the forms that merge and rebase tasks.

A merge runs checks, which can take minutes, so it runs in a thread and the form returns at once.
Its progress and outcome are stored in the home, where each change makes open pages refresh. The
server handles one form at a time, and refuses a second merge while one is running.

A merge form names the commits of every task that it merges. It is refused if one has changed, so a
stale page cannot merge code that it did not show.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from threading import Thread
from typing import NamedTuple

from peer.coding.code.merging.errors import MergeError, QueueFailure
from peer.coding.code.merging.merge import select_tasks
from peer.coding.code.merging.outcome import MergeOutcome
from peer.coding.code.operations.task import merge_tasks
from peer.coding.code.results import refresh_results
from peer.coding.code.state_keys import WEB_MERGE
from peer.coding.code.web import decisions
from peer.coding.code.web.changes import build_changes
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.tasks import summarize_task
from peer.engines.omissions import format_omissions
from peer.home.clock import SystemEntropy
from peer.home.storage.paths import Identity
from peer.home.text import Row, format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest
from peer.interfaces.web.operation_forms import submit_form
from peer.interfaces.web.paging import choose_paging
from soma_protocol.errors import SomaError, UsageError

_TASKS_PER_PAGE = 20
_SERVER_ID = SystemEntropy().random_bytes(8).hex()
_OUTCOME_TITLES = {
    "merged": "The merge succeeded.",
    "partial": "Only some tasks were merged.",
    "failed": "The merge failed.",
}
_INTERRUPTED = (
    "the merge was interrupted; merge the remaining tasks again, or run `peer task merge`"
)


class MergeRun(NamedTuple):
    """The latest merge that was started in the dashboard.

    Attributes:
        selection: The tasks and their commits, as `select_mergeable_tasks` returns them.
        server_id: Identifies the process that ran it, with which an unfinished merge ends.
        started_ms: The Unix time of its start.
        state: `running`, `merged`, `failed`, or `partial` if only some branches failed.
        message: Its latest progress message or its outcome.
        failures: The error of each branch that was not merged.
    """

    selection: str
    server_id: str
    started_ms: int
    state: str = "running"
    message: str = "replaying the commits onto your branch"
    failures: Sequence[Row] = ()


def load_merge_run(peer: Peer) -> MergeRun | None:
    """Return the latest merge that was started in the dashboard, or None."""
    stored = peer.home.state.get(WEB_MERGE)
    if not stored:
        return None
    run = MergeRun(*json.loads(stored))
    if run.state == "running" and run.server_id != _SERVER_ID:
        return run._replace(state="failed", message=_INTERRUPTED)
    return run


def _store_merge_run(peer: Peer, run: MergeRun) -> None:
    with peer.home.transaction(durable=False):
        peer.home.state.put_all({WEB_MERGE: json.dumps(run)})


def is_being_merged(peer: Peer, task_id: str) -> bool:
    """Return whether the dashboard is merging the task with this full ID right now."""
    run = load_merge_run(peer)
    return (
        run is not None and run.state == "running" and task_id in _decode_selection(run.selection)
    )


def select_mergeable_tasks(peer: Peer, ids: Sequence[str] = ()) -> tuple[list[TaskSummary], str]:
    """Return the mergeable tasks of all repositories, and the form value with their commits.

    Call this before reading the diff, so that the form never names newer commits than it shows.

    Raises:
        UsageError: A task that `ids` names, or one of its predecessors, cannot be merged.
    """
    selected, _ = select_tasks(peer.local, ids, everywhere=True)
    tasks = [task for task in selected if task.code.landed]
    selection = " ".join(":".join([task.id, *task.code.landed]) for task in tasks)
    return [summarize_task(peer.local, task) for task in tasks], selection


def _decode_selection(selection: str) -> dict[str, list[str]]:
    """Return the commits that a form names, by task ID."""
    entries = (entry.split(":") for entry in selection.split())
    return {task_id: commits for task_id, *commits in entries}


def _narrow_selection(selection: str, task_ids: Sequence[str]) -> str:
    return " ".join(entry for entry in selection.split() if entry.partition(":")[0] in task_ids)


def build_merge_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the latest merge, and the tasks that are ready with their change.

    The query's `tasks` limits the page to some tasks and their predecessors.
    """
    run = load_merge_run(peer)
    values: Row = {"results": [], "changes": None, "left_out": (), "paging": None}
    if run and run.state == "running":
        title = f"Merging {format_count(len(run.selection.split()), 'task')}…"
        return Page("merge.html", "Requests", title, values | {"run": run})
    refresh_results(peer.local)
    values |= _review_tasks(peer, request)
    if run and not _is_worth_showing(peer, run, request):
        run = None
    if run and (run.state != "merged" or request.form_result):
        title = _OUTCOME_TITLES[run.state]
    elif values["results"]:
        title = f"{format_count(values['ready_count'], 'task')} to review and merge."
    elif values["changes"]:
        title = "No task can be merged yet."
    else:
        title = "Nothing is waiting to be merged."
    return Page("merge.html", "Requests", title, values | {"run": run})


def _is_worth_showing(peer: Peer, run: MergeRun, request: PageRequest) -> bool:
    """Return whether a merge is still of interest. A failure is until its tasks change."""
    if request.form_result or run.state == "merged":
        return request.form_result is not None or "tasks" not in request.query
    return not set(run.selection.split()).isdisjoint(select_mergeable_tasks(peer)[1].split())


def _review_tasks(peer: Peer, request: PageRequest) -> Row:
    """Return the results and the diff of some tasks. Those that the diff lacks are not offered."""
    tasks, selection = select_mergeable_tasks(peer, request.query.get("tasks", "").split())
    paging = choose_paging(request, len(tasks), _TASKS_PER_PAGE)
    if paging.total > paging.size:
        tasks, selection = select_mergeable_tasks(peer, [task.id for task in paging.select(tasks)])
    task_ids = [task.id for task in tasks]
    changes = build_changes(peer, {"tasks": " ".join(task_ids)}, request) if tasks else None
    if changes is None or changes["error"]:
        return {"changes": changes, "paging": paging}
    left_out = changes["diff"].failures
    held = {task_id for failure in left_out for task_id in failure.tasks}
    offered = [task_id for task_id in task_ids if task_id not in held]
    results = [
        decisions.describe_result(peer, task, changes) for task in tasks if task.id in offered
    ]
    return {
        "results": results,
        "paging": paging,
        "ready_count": paging.total - len(held),
        "changes": changes,
        "left_out": left_out,
        "selection": _narrow_selection(selection, offered),
    }


def start_merge(peer: Peer, form: Form) -> FormResult:
    """Handle the form that merges the tasks in its field `selection`, like `peer task merge`.

    It first accepts the ticked findings.

    Raises:
        UsageError: A merge is running, or the tasks have changed since the page was loaded.
        HumanNeededError: A finding is neither accepted nor ticked.
    """
    previous = load_merge_run(peer)
    if previous is not None and previous.state == "running":
        raise UsageError("a merge is already running; wait until it has ended")
    selection = form.get("selection", "")
    task_ids = list(_decode_selection(selection))
    if not task_ids or select_mergeable_tasks(peer, task_ids)[1] != selection:
        raise UsageError("the tasks have changed since the page was loaded; review them again")
    command = " ".join(["peer task merge", *(task_id[:8] for task_id in task_ids)])
    findings = decisions.require_ticked_findings(peer, task_ids, form)
    if findings:
        flagged_ids = [finding.task for finding in findings]
        command = f"{decisions.accept_findings(peer, flagged_ids, findings)} && {command}"
    run = MergeRun(selection, _SERVER_ID, peer.local.clock.wall_ms())
    _store_merge_run(peer, run)
    # The server need not wait for it, because an interrupted merge is safe.
    Thread(target=_run_merge, args=(peer.local.folder, peer.identity, run), daemon=True).start()
    return FormResult("/merge", "The merge was started.", command)


def _run_merge(folder: str, identity: Identity, run: MergeRun) -> None:
    reviewed = _decode_selection(run.selection)
    with Peer(folder, identity) as peer:
        ended = run._replace(state="failed", message=_INTERRUPTED)
        try:
            outcome = merge_tasks(
                peer.local,
                list(reviewed),
                reviewed=reviewed,
                log=lambda message: _store_merge_run(peer, run._replace(message=message)),
            )
            failures = [_describe_failure(failure) for failure in outcome.failures]
            ended = ended._replace(message="", failures=failures)
            if outcome.delivered or not failures:
                state = "partial" if failures else "merged"
                ended = ended._replace(state=state, message=_describe_outcome(outcome))
        except SomaError as error:
            failure = _describe_failure(QueueFailure(tuple(reviewed), "", error))
            ended = ended._replace(message="", failures=[failure])
        except OSError as error:
            ended = ended._replace(message=str(error))
        finally:
            _store_merge_run(peer, ended)


def _describe_failure(failure: QueueFailure) -> Row:
    error = failure.error if isinstance(failure.error, MergeError) else MergeError("")
    return {
        "target": failure.target,
        "message": str(failure.error),
        "check_output": error.check_output,
        "hints": error.hints,
    }


def _describe_outcome(outcome: MergeOutcome) -> str:
    if not outcome.delivered:
        return "your branch already had these changes"
    count = format_count(len(outcome.delivered), "task")
    message = f"merged {count} into {outcome.describe_targets()}"
    if outcome.checked_by:
        message += f", without repeating the checks of {' and '.join(outcome.checked_by)} here"
    return "; ".join([message, *format_omissions(outcome.omissions)])


def start_rebase(peer: Peer, form: Form) -> FormResult:
    """Handle the form of `peer task rebase`, and forget a failed merge."""
    result = submit_form(peer, {**form, "next": "/requests"}, "task/rebase")
    if (run := load_merge_run(peer)) and run.state == "failed":
        _store_merge_run(peer, run._replace(selection=""))
    return result
