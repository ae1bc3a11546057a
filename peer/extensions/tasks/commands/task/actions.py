"""`peer task`: show, watch, control and review tasks."""

from __future__ import annotations

import click

from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.budgets.limits import MAX_BUDGET_DOLLARS
from peer.extensions.tasks.cli.plans import accept_plan, print_task
from peer.extensions.tasks.cli.start import report_start
from peer.extensions.tasks.cli.submission import open_synced_peer
from peer.extensions.tasks.cli.task_log import follow_task, read_last_lines
from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.formatting.findings import format_accept_command, format_findings
from peer.extensions.tasks.formatting.tasks import describe_task_state
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.transfer.live_output import is_output_current
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.wire.tasks import PLAN
from peer.interfaces.cli.arguments import id_argument, require_text, text_options
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from soma_protocol.errors import UsageError

_plan_option = click.option(
    "--plan", "whole_plan", is_flag=True, help="Apply to all tasks of this task's plan"
)


@group.command("show", examples=["peer task show k3vab2c7", "peer task show k3va --json"])
@id_argument
def show_task(invocation: Invocation, id: str) -> None:
    """Show the details of a task.

    These include its state, attempts, cost, notes, files and result.
    """
    peer = open_synced_peer(invocation)
    print_task(invocation, peer, Tasks(peer).review_task(id))


@group.command("attach", examples=["peer task attach k3vab2c7"])
@id_argument
def attach_task(invocation: Invocation, id: str) -> None:
    """Join the tmux session of a task from `peer do --terminal`.

    If you quit the agent's interface, the task continues in the background, unless the agent has
    finished it.
    """
    task = Tasks(invocation.open_peer()).attach_task(id)
    summary = describe_task_state(task)
    if task.state == "running" and task.result is not None:
        summary = "has a result, which is being submitted"
    elif task.state == "running" and task.lifecycle != "dead":
        summary = f"continues; see `peer task log --follow {task.id[: output.ID_CHARS]}`"
    _print_task_change(invocation, task, summary)


@group.command("log", examples=["peer task log k3va -n 100", "peer task log k3va --follow"])
@id_argument
@click.option(
    "-n",
    "lines",
    type=click.IntRange(1, 100_000),
    metavar="N",
    help="Number of lines  [default: 20]",
)
@click.option("--follow", is_flag=True, help="Keep printing the output until the task ends")
def show_task_log(invocation: Invocation, id: str, lines: int | None, follow: bool) -> None:
    """Print the last lines of a task's log, or follow it live.

    With --follow, another peer sends its output while you watch. Each line that you type at a
    terminal is sent to the agent as a note, and Ctrl-C leaves the task running.
    """
    if follow:
        if lines is not None:
            raise UsageError("-n cannot be combined with --follow; remove one of them")
        follow_task(invocation, invocation.open_peer(), id)
        return
    peer = invocation.open_peer()
    task = Tasks(peer).task(id)
    log_lines = read_last_lines(task.details["folder"], lines or 20)
    if not is_output_current(peer.local, peer.home[TaskStore].get(task.id)):
        output.print_note("the task is running on another peer; add --follow for its latest output")
    if invocation.json:
        output.print_json({"lines": log_lines})
    # The log is untrusted, so commands in it are not completed.
    for line in () if invocation.json else log_lines:
        click.echo(output.sanitize_text(line))


@group.command("tell", examples=['peer task tell k3vab2c7 "leave the old plans alone"'])
@id_argument
@text_options
def send_task_note(invocation: Invocation, id: str, text: str | None) -> None:
    """Send TEXT as a note to the agent that runs or will run a task."""
    task = Tasks(invocation.open_peer()).tell_task(id, require_text(text))
    summary = "note sent to the agent" if task.state == "running" else "note saved for the agent"
    if task.state == "running" and task.runner == task.worker:
        summary = f"{output.sanitize_line(task.runner)} receives the note at its next tick"
    elif task.question is not None:
        summary = f"note saved; to resume the task: `peer task answer {task.id[:8]} TEXT`"
    _print_task_change(invocation, task, summary)


@group.command("answer", examples=['peer task answer k3vab2c7 "use blue"'])
@id_argument
@text_options
def answer_task(invocation: Invocation, id: str, text: str | None) -> None:
    """Answer the question of a task's agent with TEXT.

    The agent resumes its work and receives TEXT.
    """
    task = Tasks(invocation.open_peer()).answer_task(id, require_text(text))
    _print_task_change(invocation, task, "continues with your answer")


@group.command("cancel", examples=["peer task cancel k3vab2c7"])
@id_argument
@click.option("--reason", default="", metavar="TEXT", help="The reason for cancelling the task")
@_plan_option
def cancel_task(invocation: Invocation, id: str, reason: str, whole_plan: bool) -> None:
    """Cancel a task, or dismiss one that failed.

    An agent that is running the task is terminated. A running handoff keeps its work to be taken
    back; cancel it again to discard that.
    """
    peer = invocation.open_peer()
    if whole_plan:
        tasks = Tasks(peer).cancel_plan(id, reason)
        _print_plan_change(invocation, tasks, "is cancelled")
    else:
        tasks = [Tasks(peer).cancel_task(id, reason)]
        _print_task_change(invocation, tasks[0], "is cancelled")
        if peer.home[TaskStore].get(tasks[0].id).origin.is_handoff:
            command = f"peer handoff back {tasks[0].id[: output.ID_CHARS]}"
            output.print_note(f"`{command}` returns any work that it has saved")
    requests = filter(None, (task.pull_request for task in tasks))
    for url in dict.fromkeys(request.url for request in requests if request.state == "open"):
        output.print_note(output.sanitize_line(f"{url} stays open; close it there"))


@group.command("retry", examples=["peer task retry k3vab2c7", "peer task retry k3va --repair"])
@id_argument
@_plan_option
@click.option(
    "--budget",
    type=click.FloatRange(0, MAX_BUDGET_DOLLARS),
    metavar="DOLLARS",
    help="New budget of the task or plan, including the cost so far",
)
@click.option(
    "--no-baseline", is_flag=True, help="Start although setup or check fail on your own commit"
)
@click.option("--repair", is_flag=True, help="First have an agent make the check pass")
def retry_task(
    invocation: Invocation,
    id: str,
    *,
    whole_plan: bool,
    budget: float | None,
    no_baseline: bool,
    repair: bool,
) -> None:
    """Restart a task after a failure, cancellation or red baseline.

    Tasks that failed only because they depended on this one are restarted too.
    """
    if no_baseline and whole_plan:
        raise UsageError("--no-baseline already resumes all tasks of the repository; remove --plan")
    if repair and (no_baseline or whole_plan or budget is not None):
        raise UsageError("--repair resumes all tasks of the repository; remove the other options")
    peer = open_synced_peer(invocation) if repair else invocation.open_peer()
    if whole_plan:
        tasks = Tasks(peer).retry_plan(id, budget=budget)
        lines = [_format_change(task, f"{task.name} is queued again") for task in tasks]
        report_start(invocation, peer, tasks, lines, lambda _: {"tasks": tasks})
        return
    if repair:
        task = Tasks(peer).repair_baseline(id)
    else:
        task = Tasks(peer).retry_task(id, baseline=not no_baseline, budget=budget)
    line = _format_change(task, "repairs the check first" if repair else "is queued again")
    report_start(invocation, peer, [task], [line], lambda _: task.to_json())


@group.command(
    "accept", examples=["peer task accept k3vab2c7", "peer task accept k3va --path .envrc"]
)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@click.option("--path", "paths", multiple=True, metavar="PATH", help="Also accept this file")
@allow_secret_option
def accept_results(invocation: Invocation, ids: tuple[str, ...], paths: tuple[str, ...]) -> None:
    """Accept results or a plan after your review.

    A result needs this if it waits for review, or if its evidence is not "checked". A file that
    runs by itself, or that a diff cannot show, must also be named with --path.

    Accepting a drafted plan submits its tasks. If you have not seen its current text, it is shown
    first.
    """
    peer = invocation.open_peer()
    prefixes = [prefix.lower() for prefix in ids]
    if len(ids) == 1 and not paths and peer.home[TaskStore].get(prefixes[0]).method == PLAN:
        accept_plan(invocation, peer, prefixes[0])
        return
    findings = Tasks(peer).accept_results(prefixes, paths)
    tasks = [Tasks(peer).task(prefix) for prefix in prefixes]
    lines = [_format_change(task, describe_task_state(task)) for task in tasks]
    lines += [*format_findings(findings), *format_accept_command(findings)]
    document = tasks[0].to_json() if len(tasks) == 1 else {}
    output.print_committed(
        invocation, document | {"tasks": tasks, "findings": findings}, lambda: lines
    )


@group.command("reject", examples=['peer task reject k3vab2c7 "the second table is missing"'])
@id_argument
@text_options
def reject_result(invocation: Invocation, id: str, text: str | None) -> None:
    """Reject a result or a plan, with TEXT as feedback.

    The agent resumes its work and receives TEXT. A done task can be rejected until you merge it;
    it then gets a follow-up commit.
    """
    if text is None:
        raise UsageError(
            "a rejection needs feedback that tells the agent what to change",
            f'run `peer task reject {id} "FEEDBACK"`',
        )
    task = Tasks(invocation.open_peer()).reject_task(id, require_text(text))
    _print_task_change(invocation, task, "was returned to its agent for more work")


@group.command("move", examples=["peer task move --from server --to desktop"])
@click.option("--from", "source", required=True, metavar="PEER", help="The current coordinator")
@click.option("--to", "destination", required=True, metavar="PEER", help="The new coordinator")
def move_tasks(invocation: Invocation, source: str, destination: str) -> None:
    """Give all your unmerged tasks on one coordinator to another.

    Finished work is kept, and running attempts continue. A task that was submitted with --on
    then runs on the new peer.
    """
    peer = invocation.open_peer()
    ended_ids = {task.id for task in peer.home[TaskStore].list_by_state(("failed", "cancelled"))}
    tasks = Tasks(peer).move_tasks(source, destination)
    name = output.sanitize_line(destination)
    lines = [
        f"{output.bold(task.id[: output.ID_CHARS])}  "
        + (f"was sent to {name}" if task.state == "submitted" else f"moved to {name}")
        for task in tasks
    ]
    moved = [task for task in tasks if task.id not in ended_ids]
    report_start(invocation, peer, moved, lines, lambda _: {"tasks": tasks})


def _print_plan_change(invocation: Invocation, tasks: list[TaskSummary], summary: str) -> None:
    """Print the ID and name of each changed task of a plan, and a summary of the change."""
    lines = [_format_change(task, f"{task.name} {summary}") for task in tasks]
    output.print_committed(invocation, {"tasks": tasks}, lambda: lines)


def _print_task_change(invocation: Invocation, task: TaskSummary, summary: str) -> None:
    """Print the task's ID and a summary of the change that was saved."""
    output.print_committed(invocation, task, lambda: [_format_change(task, summary)])


def _format_change(task: TaskSummary, summary: str) -> str:
    """Return a task's ID with the summary, unless the command still has to reach a coordinator."""
    if task.pending_action:
        coordinator = output.sanitize_line(task.coordinator)
        summary = f'"{task.pending_action}" takes effect when {coordinator} receives it'
    return f"{output.bold(task.id[: output.ID_CHARS])}  {summary}"
