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

from peer.api.peer import Peer
from peer.core.clock import SystemEntropy
from peer.core.text import format_count
from peer.storage import state_keys
from peer.storage.paths import Identity
from peer.tasks.merging.errors import MergeError
from peer.tasks.merging.merge import MergeOutcome, select_tasks
from peer.views.models import TaskSummary
from peer.views.tasks import summarize_task
from peer.web import review
from peer.web.models import Form, FormResult, Page, PageRequest
from soma_protocol.errors import SomaError, UsageError

_SERVER_ID = SystemEntropy().random_bytes(8).hex()
_INTERRUPTED = (
    "the merge was interrupted; merge the remaining tasks again, or run `peer task merge`"
)


class MergeRun(NamedTuple):
    """The latest merge that was started in the dashboard.

    Attributes:
        selection: The tasks and their commits, as `select_mergeable_tasks` returns them.
        server_id: Identifies the process that ran it, with which an unfinished merge ends.
        started_ms: The Unix time of its start.
        state: `running`, `merged` or `failed`.
        message: Its latest progress message, its outcome or its error.
        check_output: The untrusted output of the check that failed, or "".
        can_rebase: Whether to offer a rebase.
        can_skip_recheck: Whether to offer a merge that relies on the coordinators' checks.
    """

    selection: str
    server_id: str
    started_ms: int
    state: str = "running"
    message: str = "replaying the commits onto your branch"
    check_output: str = ""
    can_rebase: bool = False
    can_skip_recheck: bool = False


def load_merge_run(peer: Peer) -> MergeRun | None:
    """Return the latest merge that was started in the dashboard, or None."""
    stored = peer.home.state.get(state_keys.WEB_MERGE)
    if not stored:
        return None
    run = MergeRun(*json.loads(stored))
    if run.state == "running" and run.server_id != _SERVER_ID:
        return run._replace(state="failed", message=_INTERRUPTED)
    return run


def _store_merge_run(peer: Peer, run: MergeRun) -> None:
    with peer.home.transaction(durable=False):
        peer.home.state.put_all({state_keys.WEB_MERGE: json.dumps(run)})


def is_being_merged(peer: Peer, task_id: str) -> bool:
    """Return whether the dashboard is merging the task with this full ID right now."""
    run = load_merge_run(peer)
    return (
        run is not None and run.state == "running" and task_id in _decode_selection(run.selection)
    )


def select_mergeable_tasks(peer: Peer, ids: Sequence[str] = ()) -> tuple[list[TaskSummary], str]:
    """Return the tasks that `peer task merge` would merge, and the form value with their commits.

    Call this before reading the diff, so that the form never names newer commits than it shows.

    Raises:
        UsageError: A task that `ids` names, or one of its predecessors, cannot be merged.
    """
    tasks = [task for task in select_tasks(peer.local, ids)[0] if task.code.landed]
    selection = " ".join(":".join([task.id, *task.code.landed]) for task in tasks)
    return [summarize_task(peer.local, task) for task in tasks], selection


def _decode_selection(selection: str) -> dict[str, list[str]]:
    """Return the commits that a form names, by task ID."""
    entries = (entry.split(":") for entry in selection.split())
    return {task_id: commits for task_id, *commits in entries}


def build_merge_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the latest merge, and the tasks that are ready with their change."""
    run = load_merge_run(peer)
    is_running = run is not None and run.state == "running"
    if not is_running:
        peer.refresh_merges()
    tasks, selection = select_mergeable_tasks(peer)
    changes = None if is_running else review.build_changes(peer, "")
    if run and run.state == "failed" and set(run.selection.split()).isdisjoint(selection.split()):
        run = None  # Its tasks have since been rebased, rejected or merged.
    if run and is_running:
        task_ids = _decode_selection(run.selection)
        tasks = [summarize_task(peer.local, peer.home.tasks.get(id)) for id in task_ids]
        title = f"Merging {format_count(len(tasks), 'task')}…"
    elif run and run.state == "failed":
        title = "The merge failed."
    elif run and request.form_result:
        title = "The merge succeeded."
    elif tasks:
        title = f"{format_count(len(tasks), 'task is', 'tasks are')} ready to merge."
    else:
        title = "Nothing is waiting to be merged."
    values = {"run": run, "tasks": tasks, "selection": selection, "changes": changes}
    return Page("merge.html", "Tasks", title, values)


def start_merge(peer: Peer, form: Form) -> FormResult:
    """Handle the form that merges the tasks in its field `selection`, like `peer task merge`.

    The optional field `no_recheck` has the effect of `--no-recheck`.

    Raises:
        UsageError: A merge is running, or the tasks have changed since the page was loaded.
    """
    previous = load_merge_run(peer)
    if previous is not None and previous.state == "running":
        raise UsageError("a merge is already running; follow it on the Tasks page")
    selection = form.get("selection", "")
    task_ids = list(_decode_selection(selection))
    if not task_ids or select_mergeable_tasks(peer, task_ids)[1] != selection:
        raise UsageError("the tasks have changed since the page was loaded; review them again")
    run = MergeRun(selection, _SERVER_ID, peer.local.clock.wall_ms())
    _store_merge_run(peer, run)
    recheck = not form.get("no_recheck")
    arguments = (peer.local.folder, peer.identity, run, recheck)
    # The server need not wait for it, because an interrupted merge is safe.
    Thread(target=_run_merge, args=arguments, daemon=True).start()
    short_ids = " ".join(task_id[:8] for task_id in task_ids)
    option = "" if recheck else " --no-recheck"
    return FormResult("/merge", "The merge was started.", f"peer task merge {short_ids}{option}")


def _run_merge(folder: str, identity: Identity, run: MergeRun, recheck: bool) -> None:
    with Peer(folder, identity) as peer:

        def report_progress(message: str) -> None:
            _store_merge_run(peer, run._replace(message=message))

        ended = run._replace(state="failed", message=_INTERRUPTED)
        try:
            reviewed = _decode_selection(run.selection)
            outcome = peer.merge_tasks(
                list(reviewed), recheck=recheck, reviewed=reviewed, log=report_progress
            )
            ended = run._replace(state="merged", message=_describe_outcome(outcome))
        except MergeError as error:
            ended = ended._replace(
                message=str(error),
                check_output=error.check_output,
                can_rebase=error.can_rebase,
                can_skip_recheck=error.can_skip_recheck,
            )
        except (OSError, SomaError) as error:
            ended = ended._replace(message=str(error))
        finally:
            _store_merge_run(peer, ended)


def _describe_outcome(outcome: MergeOutcome) -> str:
    if not outcome.merged:
        return "your branch already had these changes"
    count = format_count(len(outcome.merged), "task")
    message = f"merged {count} into {outcome.describe_targets()}"
    if outcome.checked_by:
        message += f", without repeating the checks of {' and '.join(outcome.checked_by)} here"
    return message


def rebase_tasks(peer: Peer, form: Form) -> FormResult:
    """Handle the form that rebases the unmerged tasks, like `peer task rebase`.

    The optional field `task` limits this to the branch of one task.
    """
    task_id = peer.home.tasks.get(form["task"]).id if form.get("task") else ""
    notes: list[str] = []
    tasks = peer.rebase_tasks(task_id, log=notes.append)
    base = "latest commit"
    if task_id and peer.home.tasks.get(task_id).options.uncommitted:
        base = "working tree"
    message = "No task was rebased." if notes else f"The tasks are already based on your {base}."
    if any(task.pending_action for task in tasks):
        message = f"Your {base} was sent to the coordinator."
    elif tasks:
        message = f"The tasks will be checked again on your {base}."
    if notes:
        message += f" Note: {'; '.join(map(str.strip, notes))}."
    path = f"/tasks/{task_id}" if task_id else "/tasks"
    return FormResult(path, message, f"peer task rebase {task_id[:8]}".rstrip())
