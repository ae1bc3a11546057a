"""`peer task`: show, watch, steer, stop and judge one task; `drain` stops all that wait."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import id_argument, text_options, whole_text
from peer.cli.where import Where, now

if TYPE_CHECKING:
    from peer.api.states import Task


@click.group(
    epilog=output.examples(
        "peer task show k3vab2c7", 'peer task tell k3vab2c7 "leave the old plans alone"',
        "peer task watch k3vab2c7",
    )
)  # fmt: skip
@common
def command(where: Where) -> None:
    """Show, watch, steer, stop and judge one task.

    Of an ID the beginning is enough. `peer tasks` lists them.
    """


@command.command(epilog=output.examples("peer task show k3vab2c7", "peer task show k3va --json"))
@id_argument
@common
def show(where: Where, id: str) -> None:
    """Show a task with all that is known of it.

    Its state, who was at it and what that cost, notes, files, result.
    """
    from peer.cli.task_lines import whole

    found = where.peer().task(id)
    output.answer(where, found, lambda: whole(found))


@command.command(epilog=output.examples("peer task watch k3vab2c7"))
@id_argument
@common
def watch(where: Where, id: str) -> None:
    """Show live what its agent does.

    It ends with the task, or with Ctrl-C, and then the task goes on without you. At a terminal
    each line that you type is a note for its agent.
    """
    from peer.cli.task_log import follow

    follow(where, where.peer(), id)


@command.command(epilog=output.examples("peer task tail k3vab2c7", "peer task tail k3va -n 100"))
@id_argument
@click.option("-n", "lines", type=click.IntRange(1, 100_000), default=20, help="How many lines")
@common
def tail(where: Where, id: str, lines: int) -> None:
    """Print the last lines of what was done."""
    from peer.cli.task_log import last, path_of

    found = last(path_of(where.peer(), id), lines)
    if where.json:
        output.document({"lines": found})
    for line in () if where.json else found:  # as it stands: no command in it is ours
        click.echo(output.harmless(line))


@command.command(epilog=output.examples('peer task tell k3vab2c7 "leave the old plans alone"'))
@id_argument
@text_options
@common
def tell(where: Where, id: str, text: str | None) -> None:
    """Say TEXT to the agent that does a task, or will."""
    task = where.peer().tell_task(id, whole_text(text))
    when = "its agent hears it soon" if task.state == "running" else "its agent will hear it"
    if task.state == "running" and "@" in (task.agent or ""):  # by another peer, or by hand
        other = task.keeper or task.who
        when = "is noted" if other == "you" else f"{output.line(other)} hears it with its next tick"
    _answer(where, task, when)


@command.command(epilog=output.examples("peer task stop k3vab2c7"))
@id_argument
@click.option("--because", "why", default="", metavar="TEXT", help="Why")
@common
def stop(where: Where, id: str, why: str) -> None:
    """End a task, or put away one that failed.

    An agent that is at it is ended, too.
    """
    _answer(where, where.peer().stop_task(id, why), "is stopped")


@command.command(epilog=output.examples("peer task retry k3vab2c7"))
@id_argument
@common
def retry(where: Where, id: str) -> None:
    """Begin a task again that failed or was stopped.

    What failed only because it waited for this one begins again, too.
    """
    _answer(where, where.peer().retry_task(id), "begins again")


@command.command(epilog=output.examples("peer task take", "peer task take k3vab2c7"))
@click.argument("id", default="")
@common
def take(where: Where, id: str) -> None:
    """Do a task yourself: no agent begins it here.

    Without an ID the most urgent. One that another peer keeps is asked for first. At the end type
    `peer task done`, or `peer task fail`.
    """
    from peer.cli.task_lines import taken

    task = where.peer().take_task(id)
    output.done(where, task, lambda: taken(task))


@command.command(epilog=output.examples('peer task done k3vab2c7 "north and harbour name it"'))
@id_argument
@text_options
@common
def done(where: Where, id: str, text: str | None) -> None:
    """Hand in TEXT as the result of a task that you took."""
    task = where.peer().finish_task(id, whole_text(text))
    _answer(where, task, f"is done{_heard_by(task)}")


@command.command(epilog=output.examples('peer task fail k3vab2c7 "the archive is closed"'))
@id_argument
@text_options
@common
def fail(where: Where, id: str, text: str | None) -> None:
    """Give up a task that you took, and say why.

    Somebody else tries it then, as after any failure.
    """
    task = where.peer().fail_task(id, whole_text(text))
    _answer(where, task, f"is given up{_heard_by(task)}")


def _heard_by(task: Task) -> str:
    return f"; {output.line(task.keeper)} hears it with its next tick" if task.keeper else ""


@command.command(epilog=output.examples("peer task accept k3vab2c7"))
@id_argument
@common
def accept(where: Where, id: str) -> None:
    """Take a result that waits for you."""
    _answer(where, where.peer().accept_task(id), "is done")


@command.command(
    "return", epilog=output.examples('peer task return k3vab2c7 "the second table is missing"')
)
@id_argument
@text_options
@common
def return_(where: Where, id: str, text: str | None) -> None:
    """Give a result back, and say why.

    Its agent goes on where it was, and is told TEXT.
    """
    task = where.peer().return_task(id, whole_text(text))
    _answer(where, task, "is returned, and its agent goes on")


@command.command(
    epilog=output.examples("peer task drain --dry-run", "peer task drain --label docs")
)
@click.option("--label", default="", metavar="L", help="Only those with this label")
@click.option("--dry-run", "dry", is_flag=True, help="Only say how many that are")
@common
def drain(where: Where, label: str, dry: bool) -> None:
    """Stop all tasks that have not begun.

    Before that they are saved in a file. `peer task retry ID` brings one back.
    """
    from peer.storage.paths import make_private_folder
    from peer.tasks import queue

    peer = where.peer()
    found, path = peer.home.tasks.some(queue.NOT_BEGUN, label), None
    if found and not dry:
        folder = queue.folder_of(peer.running, "")
        make_private_folder(folder)
        path = os.path.join(folder, f"stopped-{now()}.jsonl")
        found = queue.drain(peer.running, label, path)
    count = output.counted(len(found), "task")
    said = f"{count} would be stopped" if path is None else f"{count} stopped, and saved in {path}"
    value = {"ids": [one.id for one in found], "saved": path, "dry_run": dry}
    output.done(where, value, lambda: [output.line(said)])


@command.command(
    epilog=output.examples(
        "peer task fetch k3vab2c7", "peer task fetch k3vab2c7 --branch mended",
        "peer task fetch k3vab2c7 --into ~/other-clone",
    ),
)  # fmt: skip
@id_argument
@click.option("--into", metavar="DIR", help="Another clone, or a folder for files  [this folder]")
@click.option("--branch", metavar="NAME", help="Name of the branch there")
@common
def fetch(where: Where, id: str, into: str | None, branch: str | None) -> None:
    """Bring the commits and files that a task made.

    Commits are on a branch of the repository that the task was about. Nothing that is there is
    written over.
    """
    from shlex import quote

    with where.peer() as peer:
        made = peer.fetch(id, into, branch)

    def lines() -> Iterator[str]:
        yield from made.files
        if made.branch:
            git, name = f"git -C {quote(made.repo)}", quote(made.branch)
            yield f"branch {made.branch} in {made.repo}; see what it changes, and take it:"
            yield f"  {git} diff HEAD...{name}"
            yield f"  {git} merge {name}"

    output.done(where, made, lines)


def _answer(where: Where, task: Task, said: str) -> None:
    """What was decided, and holds."""
    output.done(where, task, lambda: [f"{output.bold(task.id[: output.ID_CHARS])}  {said}"])
