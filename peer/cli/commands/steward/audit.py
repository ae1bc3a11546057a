"""`peer steward audit`: list and verify the documents that stewards signed."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.commands.steward import group
from peer.cli.invocation import Invocation
from peer.cli.visitors import open_as_visitor
from peer.core.clock import SystemClock
from peer.core.shared_folder import open_share
from peer.core.text import format_count, format_minute
from peer.formatting import output
from peer.stewards.audit import (
    AuditHistory,
    open_network_homes,
    read_history,
    read_steward_archives,
)


@group.command(
    "audit",
    examples=[
        "peer steward audit",
        "peer steward audit --details",
        "peer steward audit --network DIR --json",
    ],
)
@click.option("--details", is_flag=True, help="Show the full content of each document")
def command(invocation: Invocation, details: bool) -> None:
    """List and verify every document that stewards have signed.

    The documents are read from the shared folder. This home's records are used to describe
    approvals and to detect missing documents. Exits with 1 if a signature is invalid or a document
    is missing. Times come from the signers' clocks.

    With --network, anyone who can read the folder can audit it without joining.
    """
    now_ms = SystemClock().wall_ms()
    if visited := open_as_visitor(invocation):
        identity = visited.identity
        history = read_history(visited.share, identity.network, now_ms)
    else:
        _, _, identity = invocation.find_network_identity()
        share = open_share(identity.share, identity.name, home=invocation.home)
        with open_network_homes(invocation.home, identity.network) as homes:
            archived = read_steward_archives(invocation.home, identity.network)
            history = read_history(
                share, identity.network, now_ms, homes, archived, home_root=invocation.home
            )
    value = {"network": identity.network, "history": history.rows, "problems": history.problems}
    output.print_result(invocation, value, lambda: _format_history(history, details))
    if history.problems:
        raise click.exceptions.Exit(1)


def _format_history(history: AuditHistory, details: bool) -> Iterator[str]:
    """Yield one line per document, then the problems and a total."""
    for row in history.rows:
        state = row["state"]
        styled_state = output.dim(state) if state != "void" else output.style_error(state)
        signers = ", ".join(row["signed_by"])
        signed_at = format_minute(row["at"])
        signature = output.dim(f"{signers}, {row['hash'][:8]}")
        yield f"{signed_at}  {output.sanitize_line(row['summary'])}  {styled_state}  {signature}"
        if details:
            yield from (f"    {output.sanitize_line(text)}" for text in row["details"])
    yield from (
        output.style_error(f"! {output.sanitize_line(problem)}") for problem in history.problems
    )
    count = format_count(len(history.rows), "document")
    problem_count = len(history.problems)
    yield (
        f"{count} verified, "
        f"{format_count(problem_count, 'problem') if problem_count else 'no problems'}"
    )
