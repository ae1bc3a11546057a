"""`peer steward approvals`: list approval requests."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.interfaces.cli.commands.steward import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.views.models import Approval
from peer.interfaces.views.status import build_status, list_approvals
from peer.kernel.base.text import format_minute

PREVIEW_LINES = 6


@group.command(
    "approvals",
    examples=[
        "peer steward approvals",
        "peer steward approvals --as core --json",
        "peer steward approvals --all",
    ],
)
@click.option("--all", "include_all", is_flag=True, help="Include decided and expired requests")
def command(invocation: Invocation, include_all: bool) -> None:
    """List the requests that need a steward's approval, oldest first.

    A steward sees the requests received by the last tick of the steward's mailbox. A peer sees its
    own requests.
    """
    peer = invocation.open_peer()
    approvals = [
        approval
        for approval in list_approvals(peer.local)
        if include_all or approval.state in ("open", "invalid")
    ]
    output.print_result(
        invocation,
        approvals,
        lambda: _format_approvals(approvals, build_status(peer.local).steward_summary),
    )


def _format_approvals(approvals: list[Approval], summary: tuple[str, ...]) -> Iterator[str]:
    """Yield each request, the commands to decide it, and the next summary for stewards."""
    if not approvals:
        yield "No pending approvals"
    for approval in approvals:
        yield from _format_approval(approval)
    if any(approval.state == "open" and approval.request for approval in approvals):
        yield output.dim(
            "peer steward approve ID · peer steward deny ID --reason TEXT · peer message show "
            "REQUEST"
        )
    for line in summary:
        yield f"in the next summary sent to stewards: {output.sanitize_line(line)}"


def _format_approval(approval: Approval) -> Iterator[str]:
    """Yield one request with its text, attachments, decision and expiry."""
    sender = output.sanitize_line(approval.sender)
    kind = output.sanitize_line(approval.kind)
    summary = f"{sender} asks to {approval.effect} {kind} → {output.sanitize_line(approval.to)}"
    if approval.effect == "run":
        summary = f"{sender} asks to run a task with method {kind}:"
    state = output.bold(approval.state) if approval.state == "open" else approval.state
    short_id = approval.id[: output.ID_CHARS]
    yield f"{output.bold(short_id)}  {state}  {summary}"
    if approval.text:
        yield from format_quoted_text(
            approval.text,
            PREVIEW_LINES,
            f"peer message show {(approval.request or approval.id)[:8]}",
        )
    for file in approval.attachments:
        yield (
            f"  + {output.sanitize_line(file['name']) or 'attachment'}  "
            f"{output.format_size(file['size'])}"
        )
    if approval.reason:
        yield f"    reason: {output.sanitize_line(approval.reason)}"
    if approval.signed:
        yield f"    {approval.signed}"
    request = f", request {approval.request[: output.ID_CHARS]}" if approval.request else ""
    rule = f"{output.sanitize_line(approval.rule)}; " if approval.rule else ""
    yield output.dim(f"    {rule}until {format_minute(approval.until)} UTC{request}")
