"""Submit a plan for `peer do --plan FILE`, and print its tasks."""

from __future__ import annotations

from collections.abc import Iterator

import click
from click.core import ParameterSource

from peer.agents.base.accounts import record_user_environment
from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.cli.overlap import confirm_overlaps
from peer.cli.progress import Progress
from peer.cli.task_start import Waiting, report_start
from peer.core.text import format_count
from peer.formatting import output
from peer.formatting.tasks import describe_task_state
from peer.governance.refresh import read_local_documents
from peer.storage.tasks.options import TaskOptions
from peer.tasks.submission.current_repository import describe_uncommitted_files
from peer.tasks.submission.plan_file import read_plan
from peer.tasks.submission.preflight import (
    describe_limits,
    describe_unconfirmed_start,
    prepare_plan,
)
from peer.views.models import Task
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.tasks import FINISHED_STATES

_TASK_OPTIONS = [
    "--method",
    "--engine",
    "--model",
    "--level",
    "--priority",
    "--after",
    "--attach",
    "--review",
    "--reviewer",
    "--label",
    "--budget",
]


def reject_task_options(text: str | None) -> None:
    """Raise UsageError if the command line of `peer do --plan FILE` describes a task."""
    if text is not None:
        raise UsageError("a plan contains its own texts; remove TEXT or --plan")
    context = click.get_current_context()
    for parameter in context.command.params:
        option = parameter.opts[0]
        if context.get_parameter_source(parameter.name or "") != ParameterSource.COMMANDLINE:
            continue
        if option == "--every":
            raise UsageError("a plan cannot recur; remove --every")
        if option == "--terminal":
            raise UsageError("the tasks of a plan run in the background; remove --terminal")
        if option in _TASK_OPTIONS:
            raise UsageError(f"{option} cannot be combined with --plan; set it in the plan file")


def run_plan(
    invocation: Invocation,
    path: str,
    options: TaskOptions,
    key: str,
    waiting: Waiting,
    *,
    no_repo: bool,
) -> None:
    """Submit a plan and print its tasks.

    Args:
        invocation: The command's common options.
        path: The plan file.
        options: The options from the command line.
        key: The value of `--key`, or "".
        waiting: Whether and how long to wait for the plan.
        no_repo: Whether to ignore the current repository.

    Raises:
        HumanNeededError: A task needs an approval, or, after waiting, a review or an answer.
        SomaError: The plan is invalid, or has ended with a failed or cancelled task.
    """
    plan = read_plan(path, options)
    peer = invocation.open_peer()
    read_local_documents(peer.context)  # A squad or a halt may be newer than the last tick.
    record_user_environment(peer.context)  # The prediction of the engines depends on it.
    plan, warnings = prepare_plan(peer.context, plan, no_repo=no_repo)
    confirm_overlaps(invocation, peer.context, plan.tasks)
    tasks, is_new = peer.submit_plan(plan, key=key)
    if is_new:
        for repo in {task.options.repo for task in plan.tasks.values()} - {""}:
            warnings.append(describe_uncommitted_files(repo, plan_path=path))
    else:
        warnings = ["this plan was already submitted; to run it again, add --key NEW_NAME"]
    stored = [peer.home.tasks.get(task.id) for task in tasks]
    warnings += describe_limits(peer.context, stored)
    if not (waiting.for_start or waiting.for_result):
        warnings.append(describe_unconfirmed_start(stored))
    for warning in filter(None, warnings):
        output.print_note(warning)
    if waiting.for_result:
        tasks = _wait_with_progress(peer, tasks, waiting.timeout_s)
    elif waiting.for_start:
        with report_start(peer, tasks, waiting.timeout_s) as tasks:
            output.print_committed(invocation, {"tasks": tasks}, lambda: _format_tasks(tasks))
        return
    output.print_committed(invocation, {"tasks": tasks}, lambda: _format_tasks(tasks))
    has_ended = not is_new and all(task.state in FINISHED_STATES for task in tasks)
    if waiting.for_result or has_ended:
        _require_all_done(tasks)
    elif any(task.held and task.state not in FINISHED_STATES for task in tasks):
        raise HumanNeededError("a steward has to approve some tasks first; see `peer approvals`")
    elif not invocation.json:
        short_id = tasks[0].id[: output.ID_CHARS]
        output.print_note(f"`peer tasks` · `peer task cancel {short_id} --plan`")


def _wait_with_progress(peer: Peer, tasks: list[Task], timeout_s: float) -> list[Task]:
    with Progress() as progress:
        progress.update(f"waiting for {format_count(len(tasks), 'task')}")
        try:
            return peer.wait_for_plan(tasks, timeout_s)
        except KeyboardInterrupt:
            raise KeyboardInterrupt(
                "the plan continues in the background; see `peer tasks`"
            ) from None


def _format_tasks(tasks: list[Task]) -> Iterator[str]:
    width = max(len(task.name or "") for task in tasks)
    for task in tasks:
        short_id = output.bold(task.id[: output.ID_CHARS])
        yield f"{short_id}  {task.name:{width}}  {describe_task_state(task)}"


def _require_all_done(tasks: list[Task]) -> None:
    """Raise the error that explains why a plan has stopped before its end, if it has."""
    if failed := [task for task in tasks if task.state in ("failed", "cancelled")]:
        raise SomaError(
            f"{format_count(len(failed), 'task')} failed or stopped; to continue the plan: "
            f"`peer task retry {failed[0].id[: output.ID_CHARS]} --plan`"
        )
    if any(task.state != "done" for task in tasks):
        raise HumanNeededError(
            "the plan needs a review, an answer or an approval; see `peer tasks`"
        )
