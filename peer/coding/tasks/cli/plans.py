"""Submit a plan from a file or from an agent's draft, and print its tasks."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import click
from click.core import ParameterSource

from peer.coding.tasks.cli.start import (
    WaitOptions,
    report_start,
    require_baseline,
    wait_with_progress,
)
from peer.coding.tasks.cli.submission import (
    describe_publication,
    dump_submitted_task,
    print_run_details,
    publish_results,
    submit_and_describe,
)
from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.operations.task import accept_plan, get_task, show_task
from peer.coding.tasks.submission.prepare import PreparedTasks
from peer.coding.tasks.syncing import sync_tasks
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.wire.tasks import FINISHED_STATES
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import print_operation_result
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

_PLAN_DEFAULTS = ("on", "squad", "check", "attach")


def reject_task_options(text: str | None) -> None:
    """Raise UsageError if the command line of `peer do --plan FILE` describes a task."""
    from peer.coding.tasks.submission.plan_model import PlanFile  # pydantic is slow to import.

    if text is not None:
        raise UsageError("a plan contains its own texts; remove TEXT or --plan")
    context = click.get_current_context()
    for parameter in context.command.params:
        option = parameter.opts[0]
        if context.get_parameter_source(parameter.name or "") != ParameterSource.COMMANDLINE:
            continue
        if option == "--every":
            raise UsageError("a plan cannot recur; remove --every")
        if parameter.name in {*PlanFile.list_keys()}.difference(_PLAN_DEFAULTS):
            raise UsageError(f"{option} cannot be combined with --plan; set it in the plan file")


def run_plan(
    invocation: Invocation, peer: LocalPeer, prepared: PreparedTasks, waiting: WaitOptions
) -> None:
    """Submit a plan and print its tasks.

    Raises:
        HumanNeededError: A task needs an approval, or, after waiting, a review or an answer.
        SomaError: The plan is invalid, or has ended with a failed or cancelled task.
    """
    tasks, is_new = submit_and_describe(invocation, peer, prepared)
    if not is_new:
        output.print_note("this plan was already submitted; to run it again, add --key NEW_NAME")
    error = None
    if waiting.for_result:
        tasks = wait_with_progress(peer, tasks, waiting.timeout_s)
        tasks, error = publish_results(peer, tasks)
        output.print_committed(invocation, {"tasks": tasks}, lambda: _format_tasks(tasks))
        require_baseline(peer, tasks)
    else:
        tasks = report_start(
            invocation,
            peer,
            tasks,
            _format_tasks(tasks),
            lambda tasks: {"tasks": [dump_submitted_task(peer, task) for task in tasks]},
            waiting,
        )
    has_ended = not is_new and all(task.state in FINISHED_STATES for task in tasks)
    _report_next_step(invocation, tasks, has_ended=waiting.for_result or has_ended)
    if error:
        raise error


def accept_shown_plan(invocation: Invocation, peer: LocalPeer, id: str) -> None:
    """Submit a draft and print its tasks. If the user has not seen it, show it and ask first.

    Raises:
        HumanNeededError: The user has not confirmed the text, or a task needs an approval.
        SomaError: The draft is invalid, or its tasks have failed.
    """
    sync_tasks(peer)
    task = get_task(peer, id)
    draft = task.details.get("draft")
    shown_hash = None
    if draft and not (draft["was_shown"] or invocation.json):
        print_operation_result(invocation, show_task.run(peer, {"id": task.id}))
        shown_hash = draft["hash"]
        can_ask = is_terminal(sys.stdin) and is_terminal(sys.stdout)
        if not (draft["error"] or (can_ask and click.confirm("Start these tasks?"))):
            raise HumanNeededError(
                f"nothing was submitted; to accept the plan above: `peer task accept {task.id[:8]}`"
            )
    tasks, is_new = accept_plan(peer, id, shown_hash, output.print_note)
    if not is_new:
        output.print_note("this plan was already accepted; no task was added")
    elif not invocation.json:
        print_run_details(peer, tasks)
    document = get_task(peer, id).to_json() | {"tasks": tasks}
    has_ended = all(planned.state in FINISHED_STATES for planned in tasks)
    tasks = report_start(invocation, peer, tasks, _format_tasks(tasks), lambda _: document)
    _report_next_step(invocation, tasks, has_ended=has_ended)


def _report_next_step(invocation: Invocation, tasks: list[TaskSummary], *, has_ended: bool) -> None:
    if count := sum(task.needs_acceptance for task in tasks):
        subject = format_count(count, "result needs", "results need")
        output.print_note(f"{subject} your acceptance; see `peer status report`")
    if has_ended:
        _require_all_done(tasks)
    elif any(task.awaiting_approval and task.state not in FINISHED_STATES for task in tasks):
        raise HumanNeededError("a steward has to approve some tasks first; see `peer approve`")
    elif not invocation.json:
        short_id = tasks[0].id[: output.ID_CHARS]
        output.print_note(f"`peer task list` · `peer task cancel {short_id} --plan`")


def _format_tasks(tasks: list[TaskSummary]) -> Iterator[str]:
    width = max(len(task.name or "") for task in tasks)
    for task in tasks:
        short_id = output.bold(task.id[: output.ID_CHARS])
        yield f"{short_id}  {task.name:{width}}  {describe_task_state(task)}"
    places = dict.fromkeys(filter(None, map(describe_publication, tasks)))
    yield from map(output.sanitize_line, places)


def _require_all_done(tasks: list[TaskSummary]) -> None:
    """Raise the error that explains why a plan has stopped before its end, if it has."""
    if failed := [task for task in tasks if task.state in ("failed", "cancelled")]:
        raise SomaError(
            f"{format_count(len(failed), 'task')} failed or cancelled; to continue the plan: "
            f"`peer task retry {failed[0].id[: output.ID_CHARS]} --plan`"
        )
    if any(task.state != "done" for task in tasks):
        raise HumanNeededError(
            "the plan needs a review, an answer or an approval; see `peer task list`"
        )
