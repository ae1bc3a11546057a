"""`peer task`: show, watch, steer, stop and judge one task; `drain` stops all that wait."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import id_argument, require_text, text_options
from peer.cli.invocation import Invocation, read_wall_clock_ms
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.views.models import Task


@click.group(
    epilog=output.format_examples(
        "peer task show k3vab2c7",
        'peer task tell k3vab2c7 "leave the old plans alone"',
        "peer task watch k3vab2c7",
    )
)
@common_options
def command(invocation: Invocation) -> None:
    """Show, watch, steer, stop and judge one task.

    Of an ID the beginning is enough. `peer tasks` lists them.
    """


@command.command(
    epilog=output.format_examples("peer task show k3vab2c7", "peer task show k3va --json")
)
@id_argument
@common_options
def show(invocation: Invocation, id: str) -> None:
    """Show a task with all that is known of it.

    Its state, who was at it and what that cost, notes, files, result.
    """
    from peer.formatting.tasks import format_task_details

    found = invocation.open_peer().task(id)
    output.print_result(invocation, found, lambda: format_task_details(found))


@command.command(epilog=output.format_examples("peer task watch k3vab2c7"))
@id_argument
@common_options
def watch(invocation: Invocation, id: str) -> None:
    """Show live what its agent does.

    It ends with the task, or with Ctrl-C, and then the task goes on without you. At a terminal
    each line that you type is a note for its agent.
    """
    from peer.cli.task_log import follow_task

    follow_task(invocation, invocation.open_peer(), id)


@command.command(
    epilog=output.format_examples("peer task tail k3vab2c7", "peer task tail k3va -n 100")
)
@id_argument
@click.option("-n", "lines", type=click.IntRange(1, 100_000), default=20, help="How many lines")
@common_options
def tail(invocation: Invocation, id: str, lines: int) -> None:
    """Print the last lines of what was done."""
    from peer.cli.task_log import get_log_path, read_last_lines

    found = read_last_lines(get_log_path(invocation.open_peer(), id), lines)
    if invocation.json:
        output.print_json({"lines": found})
    for line in () if invocation.json else found:  # as it stands: no command in it is ours
        click.echo(output.sanitize_text(line))


@command.command(
    epilog=output.format_examples('peer task tell k3vab2c7 "leave the old plans alone"')
)
@id_argument
@text_options
@common_options
def tell(invocation: Invocation, id: str, text: str | None) -> None:
    """Say TEXT to the agent that does a task, or will."""
    task = invocation.open_peer().tell_task(id, require_text(text))
    when = "its agent hears it soon" if task.state == "running" else "its agent will hear it"
    if task.state == "running" and "@" in (task.agent or ""):  # by another peer, or by hand
        other = task.keeper or task.who
        when = (
            "is noted"
            if other == "you"
            else f"{output.sanitize_line(other)} hears it with its next tick"
        )
    _print_task_change(invocation, task, when)


@command.command(epilog=output.format_examples("peer task stop k3vab2c7"))
@id_argument
@click.option("--because", "why", default="", metavar="TEXT", help="Why")
@common_options
def stop(invocation: Invocation, id: str, why: str) -> None:
    """End a task, or put away one that failed.

    An agent that is at it is ended, too.
    """
    _print_task_change(invocation, invocation.open_peer().stop_task(id, why), "is stopped")


@command.command(epilog=output.format_examples("peer task retry k3vab2c7"))
@id_argument
@common_options
def retry(invocation: Invocation, id: str) -> None:
    """Begin a task again that failed or was stopped.

    What failed only because it waited for this one begins again, too.
    """
    _print_task_change(invocation, invocation.open_peer().retry_task(id), "begins again")


@command.command(epilog=output.format_examples("peer task take", "peer task take k3vab2c7"))
@click.argument("id", default="")
@common_options
def take(invocation: Invocation, id: str) -> None:
    """Do a task yourself: no agent begins it here.

    Without an ID the most urgent. One that another peer keeps is asked for first. At the end type
    `peer task done`, or `peer task fail`.
    """
    from peer.formatting.tasks import format_taken_task

    task = invocation.open_peer().take_task(id)
    output.print_committed(invocation, task, lambda: format_taken_task(task))


@command.command(
    epilog=output.format_examples('peer task done k3vab2c7 "north and harbour name it"')
)
@id_argument
@text_options
@common_options
def done(invocation: Invocation, id: str, text: str | None) -> None:
    """Hand in TEXT as the result of a task that you took."""
    task = invocation.open_peer().finish_task(id, require_text(text))
    _print_task_change(invocation, task, f"is done{_format_sync_note(task)}")


@command.command(epilog=output.format_examples('peer task fail k3vab2c7 "the archive is closed"'))
@id_argument
@text_options
@common_options
def fail(invocation: Invocation, id: str, text: str | None) -> None:
    """Give up a task that you took, and say why.

    Somebody else tries it then, as after any failure.
    """
    task = invocation.open_peer().fail_task(id, require_text(text))
    _print_task_change(invocation, task, f"is given up{_format_sync_note(task)}")


def _format_sync_note(task: Task) -> str:
    return (
        f"; {output.sanitize_line(task.keeper)} hears it with its next tick" if task.keeper else ""
    )


@command.command(epilog=output.format_examples("peer task accept k3vab2c7"))
@id_argument
@common_options
def accept(invocation: Invocation, id: str) -> None:
    """Take a result that waits for you."""
    _print_task_change(invocation, invocation.open_peer().accept_task(id), "is done")


@command.command(
    "return",
    epilog=output.format_examples('peer task return k3vab2c7 "the second table is missing"'),
)
@id_argument
@text_options
@common_options
def return_(invocation: Invocation, id: str, text: str | None) -> None:
    """Give a result back, and say why.

    Its agent goes on where it was, and is told TEXT.
    """
    task = invocation.open_peer().return_task(id, require_text(text))
    _print_task_change(invocation, task, "is returned, and its agent goes on")


@command.command(
    epilog=output.format_examples("peer task drain --dry-run", "peer task drain --label docs")
)
@click.option("--label", default="", metavar="L", help="Only those with this label")
@click.option("--dry-run", "dry", is_flag=True, help="Only say how many that are")
@common_options
def drain(invocation: Invocation, label: str, dry: bool) -> None:
    """Stop all tasks that have not begun.

    Before that they are saved in a file. `peer task retry ID` brings one back.
    """
    from peer.storage.paths import make_private_folder
    from peer.tasks import queue

    peer = invocation.open_peer()
    found = peer.home.tasks.list_by_state(queue.PENDING_STATES, label)
    path = None
    if found and not dry:
        folder = queue.get_task_dir(peer.context, "")
        make_private_folder(folder)
        path = os.path.join(folder, f"stopped-{read_wall_clock_ms()}.jsonl")
        found = queue.drain_pending_tasks(peer.context, label, path)
    count = output.format_count(len(found), "task")
    said = f"{count} would be stopped" if path is None else f"{count} stopped, and saved in {path}"
    value = {"ids": [one.id for one in found], "saved": path, "dry_run": dry}
    output.print_committed(invocation, value, lambda: [output.sanitize_line(said)])


@command.command(
    epilog=output.format_examples(
        "peer task fetch k3vab2c7",
        "peer task fetch k3vab2c7 --branch mended",
        "peer task fetch k3vab2c7 --into ~/other-clone",
    ),
)
@id_argument
@click.option("--into", metavar="DIR", help="Another clone, or a folder for files  [this folder]")
@click.option("--branch", metavar="NAME", help="Name of the branch there")
@common_options
def fetch(invocation: Invocation, id: str, into: str | None, branch: str | None) -> None:
    """Bring the commits and files that a task made.

    Commits are on a branch of the repository that the task was about. Nothing that is there is
    written over.
    """
    from shlex import quote

    with invocation.open_peer() as peer:
        made = peer.fetch(id, into, branch)

    def lines() -> Iterator[str]:
        yield from made.files
        if made.branch:
            git = f"git -C {quote(made.repo)}"
            name = quote(made.branch)
            yield f"branch {made.branch} in {made.repo}; see what it changes, and take it:"
            yield f"  {git} diff HEAD...{name}"
            yield f"  {git} merge {name}"

    output.print_committed(invocation, made, lines)


def _print_task_change(invocation: Invocation, task: Task, summary: str) -> None:
    """What was decided, and holds."""
    output.print_committed(
        invocation, task, lambda: [f"{output.bold(task.id[: output.ID_CHARS])}  {summary}"]
    )
