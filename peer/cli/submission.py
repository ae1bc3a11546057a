"""Confirm and submit the task or the plan of `peer do`, and wait for its start."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import click

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.cli.progress import Progress
from peer.formatting import output
from peer.formatting.messages import format_quoted_text
from peer.platform.terminal import is_terminal
from peer.tasks.submission.prepare import PreparedTasks, describe_unconfirmed_start
from peer.tick.overlap import describe_overlaps, find_overlaps_before_submission
from peer.views.models import TaskSummary
from soma_protocol.errors import HumanNeededError, SomaError


def confirm_and_submit(
    invocation: Invocation, peer: Peer, prepared: PreparedTasks, waiting: Waiting
) -> tuple[list[TaskSummary], bool]:
    """Call `Peer.submit_prepared`. At a terminal, ask first if the tasks overlap other work.

    Raises:
        SomaError: The user declined, or the request was refused.
    """
    overlaps = find_overlaps_before_submission(peer.local, prepared)
    for name, matches in overlaps.items():
        subject = f"task {name}" if name else "this task"
        lines = [f"{subject} may overlap other work", *describe_overlaps(matches)]
        # The titles are untrusted, so commands in them are not completed.
        click.echo(output.sanitize_text("\n".join(lines)), err=True)
    is_interactive = not invocation.json and is_terminal(sys.stdin) and is_terminal(sys.stderr)
    if overlaps and is_interactive and not click.confirm("Submit anyway?", err=True):
        raise SomaError(
            "nothing was submitted; see what the others are doing with `peer member list`"
        )
    tasks, is_new = peer.submit_prepared(prepared, output.print_note)
    note = describe_unconfirmed_start([peer.home.tasks.get(task.id) for task in tasks])
    if note and not (waiting.for_start or waiting.for_result):
        output.print_note(note)
    return tasks, is_new


class Waiting(NamedTuple):
    """The options `--timeout`, `--wait-start` and `--wait` of `peer do`."""

    timeout_s: float
    for_start: bool
    for_result: bool


@contextmanager
def report_start(
    peer: Peer, tasks: Sequence[TaskSummary], timeout_s: float
) -> Iterator[list[TaskSummary]]:
    """Wait until tasks can start, yield them for printing, and then say whether they have started.

    Raises:
        HumanNeededError: A baseline failed, or a task needs an approval.
        SomaError: A task was refused or has already failed.
        TimedOutError: A coordinator did not answer in time.
    """
    coordinators = output.sanitize_line(" and ".join(sorted({task.coordinator for task in tasks})))
    with Progress() as progress:
        progress.update(f"waiting for {coordinators} to accept the work and run the baseline")
        try:
            started = peer.wait_for_start(tasks, timeout_s)
        except KeyboardInterrupt:
            raise KeyboardInterrupt("the work stays submitted; see `peer task list`") from None
    yield started
    for task in started:
        short_id = task.id[: output.ID_CHARS]
        require_baseline(peer, task)
        if task.state in ("failed", "cancelled"):
            raise SomaError(f"task {short_id} {task.state}: {task.reason or 'no reason given'}")
        if task.awaiting_approval:
            raise HumanNeededError(f"task {short_id} needs an approval; see `peer task list`")
        if peer.home.tasks.get(task.id).is_blocked:
            raise HumanNeededError(f"task {short_id} is {task.reason}")
        if task.state == "waiting" and task.starts_at and task.reason and task.worker is None:
            raise HumanNeededError(f"task {short_id} cannot start yet: {task.reason}")
    output.print_note(f"{coordinators} accepted the work")


def require_baseline(peer: Peer, task: TaskSummary) -> None:
    """Print the output and raise HumanNeededError if a task's baseline has failed."""
    if task.state != "needs_input" or task.question is not None:
        return
    if check := peer.task(task.id).details["check"]:
        click.echo("\n".join(format_quoted_text(check["output"])), err=True)
    for hint in task.hints:
        output.print_warning(hint)
    short_id = task.id[: output.ID_CHARS]
    raise HumanNeededError(
        f"task {short_id} cannot start: {task.reason}; commit a fix and run `peer task rebase`, or "
        f"start anyway with `peer task retry {short_id} --no-baseline`"
    )
