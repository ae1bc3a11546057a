"""Confirm and submit the task or the plan of `peer do`, and print its warnings."""

from __future__ import annotations

import sys

import click

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.cli.task_start import Waiting
from peer.formatting import output
from peer.platform.terminal import is_terminal
from peer.tasks.submission.prepare import PreparedTasks, describe_unconfirmed_start
from peer.tick.overlap import describe_overlaps, find_overlaps_before_submission
from peer.views.models import TaskSummary
from soma_protocol.errors import SomaError


def confirm_and_submit(
    invocation: Invocation, peer: Peer, prepared: PreparedTasks, waiting: Waiting
) -> tuple[list[TaskSummary], bool]:
    """Call `Peer.submit_prepared`. At a terminal, ask first if the tasks overlap other work.

    Raises:
        SomaError: The user declined, or the request was refused.
    """
    overlaps = find_overlaps_before_submission(peer.context, prepared)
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
