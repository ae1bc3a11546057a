"""Submit the task or the plan of `peer do`, and show how it will run."""

from __future__ import annotations

from collections.abc import Sequence

import click

from peer.coding.tasks.lifecycle.merge_records import get_target
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.policy.confinement import runs_unconfined
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.prepare import PreparedTasks
from peer.coding.tasks.views.models import TaskSummary
from peer.engines.omissions import format_omissions
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from soma_protocol.errors import SomaError

_LABEL_COLUMNS = 11
_EQUIPMENT = "gets no git-ignored instructions, and no hooks, plugins, subagents or MCP servers"

SEND_COPIES_OPTION = click.option(
    "--send-copies",
    is_flag=True,
    help="Send `copy` files and personal instructions and skills, encrypted",
)


def submit_and_describe(
    invocation: Invocation, peer: LocalPeer, prepared: PreparedTasks
) -> tuple[list[TaskSummary], bool]:
    """Call `submit_request`, and print the warnings, omissions and commands of the tasks."""
    tasks, is_new = submit_request(peer, prepared, output.print_note)
    for line in format_omissions(prepared.omissions):
        click.echo(line, err=True)
    if is_new and not invocation.json:
        print_run_details(peer, tasks)
    return tasks, is_new


def publish_results(
    peer: LocalPeer, tasks: Sequence[TaskSummary]
) -> tuple[list[TaskSummary], SomaError | None]:
    """Open the pull requests that finished tasks were submitted for.

    Returns:
        The tasks, and the error to raise after printing them if one is left unpublished.
    """
    from peer.coding.forge.polling.commands import publish_requested

    error = publish_requested(peer, [task.id for task in tasks])
    updated = [get_task(peer, task.id) if task.awaited_pull_request else task for task in tasks]
    return updated, error


def describe_publication(task: TaskSummary) -> str:
    """Say where a task's result was published, or return "" if it was not."""
    request = task.awaited_pull_request
    if request is None or request.is_behind:
        return ""
    return request.url or f"pushed {request.branch}; open a pull request on your git server's site"


def print_run_details(peer: LocalPeer, tasks: Sequence[TaskSummary]) -> None:
    """Print the detected commands of new tasks, and what their agents lack."""
    details = []
    for task in tasks:
        stored = peer.home[TaskStore].get(task.id)
        if stored.options.pull_request and stored.code.queue:
            base = get_target(peer, stored)
            details.append(("base", f"{base} on the remote, without your unpushed changes"))
        commands = _get_commands(peer, task)
        if commands and commands["detected"]:
            tools = ", ".join(commands["detected"])
            details.append(("project", f"{tools} (detected; `peer task init` writes .peer.toml)"))
            details += [(name, commands[name]) for name in ("setup", "check") if commands[name]]
        if uses_agent(peer, task.method) and not runs_unconfined(peer, stored):
            details.append(("agent", _EQUIPMENT))
    columns = output.get_terminal_width(err=True)
    for label, text in dict.fromkeys(details):
        rows = wrap_line(output.sanitize_line(text), columns and columns - _LABEL_COLUMNS)
        body = f"\n{' ' * _LABEL_COLUMNS}".join(rows)
        click.echo(output.dim(f"  {label}".ljust(_LABEL_COLUMNS)) + body, err=True)


def _get_commands(peer: LocalPeer, task: TaskSummary) -> Row | None:
    """Return the `setup` and `check` of a task's repository, and the tools that were `detected`."""
    queue = peer.home[MergeQueueStore].find(peer.home[TaskStore].get(task.id).code.queue)
    if queue is None:
        return None
    config = queue.state.config
    return {"setup": config.setup, "check": config.check, "detected": list(config.detected)}


def dump_submitted_task(peer: LocalPeer, task: TaskSummary) -> Row:
    """Return the JSON of a new task, with the `commands` of its repository."""
    return task.to_json() | {"commands": _get_commands(peer, task)}
