"""Warn the user of `peer do` about overlapping work before a task or a plan is submitted."""

from __future__ import annotations

import sys
from collections.abc import Mapping

import click

from peer.cli.invocation import Invocation
from peer.core.local_peer import LocalPeer
from peer.formatting import output
from peer.platform.terminal import is_terminal
from peer.tasks.submission.plan_file import PlannedTask
from peer.tick.overlap import describe_overlaps, find_overlaps_before_submission
from soma_protocol.errors import SomaError


def confirm_overlaps(
    invocation: Invocation, peer: LocalPeer, requests: Mapping[str, PlannedTask]
) -> None:
    """Print the work that new tasks overlap. At a terminal, also ask whether to submit them.

    Args:
        invocation: The command's common options.
        peer: The submitting peer.
        requests: The tasks by their names in a plan. A single task has the name "".

    Raises:
        SomaError: The user declined.
    """
    overlaps = find_overlaps_before_submission(
        peer, {name: (task.text, task.method, task.options) for name, task in requests.items()}
    )
    for name, matches in overlaps.items():
        subject = f"task {name}" if name else "this task"
        lines = [f"{subject} may overlap other work", *describe_overlaps(matches)]
        # The titles are untrusted, so commands in them are not completed.
        click.echo(output.sanitize_text("\n".join(lines)), err=True)
    is_interactive = not invocation.json and is_terminal(sys.stdin) and is_terminal(sys.stderr)
    if overlaps and is_interactive and not click.confirm("Submit anyway?", err=True):
        raise SomaError("nothing was submitted; see what the others are doing with `peer peers`")
