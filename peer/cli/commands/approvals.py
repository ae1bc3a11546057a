"""`peer approvals`: what waits for a steward's approval."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.text import format_minute
from peer.formatting import output

if TYPE_CHECKING:
    from peer.views.models import Approval

PREVIEW_LINES = 6


@click.command(
    epilog=output.format_examples(
        "peer approvals", "peer approvals --as core --json", "peer approvals --all"
    )
)
@click.option("--all", "everything", is_flag=True, help="Also what was answered, or is over")
@common_options
def command(invocation: Invocation, everything: bool) -> None:
    """List what waits for a steward's approval, oldest first.

    A steward sees what peers ask for, as of the last tick of the steward's mailbox. A peer sees
    what it has asked for.
    """
    from peer.api.peer import Peer

    peer = Peer(*invocation.find_approval_identity(), exit_on_hang=True)
    found = [one for one in peer.approvals() if everything or one.state in ("open", "invalid")]
    output.print_result(invocation, found, lambda: _format_approvals(found, peer.status().notices))


def _format_approvals(approvals: list[Approval], notices: tuple[str, ...]) -> Iterator[str]:
    if not approvals:
        yield "No pending approvals"
    for one in approvals:
        yield from _format_approval(one)
    if any(one.state == "open" and one.request for one in approvals):
        yield output.dim("peer approve ID · peer deny ID --because TEXT · peer read REQUEST")
    for notice in notices:
        yield f"in the next digest for stewards: {output.sanitize_line(notice)}"


def _format_approval(approval: Approval) -> Iterator[str]:
    from peer.formatting.messages import format_quoted_text

    who = output.sanitize_line(approval.sender)
    kind = output.sanitize_line(approval.kind)
    wish = f"{who} asks to {approval.effect} {kind} → {output.sanitize_line(approval.to)}"
    if approval.effect == "run":
        wish = f"{who} wants to run, by {kind}:"
    state = output.bold(approval.state) if approval.state == "open" else approval.state
    short = approval.id[: output.ID_CHARS]
    yield f"{output.bold(short)}  {state}  {wish}"
    if approval.text:
        yield from format_quoted_text(
            approval.text, PREVIEW_LINES, f"peer read {(approval.request or approval.id)[:8]}"
        )
    for file in approval.attachments:
        yield f"  + {output.sanitize_line(file['name']) or 'attachment'}  {output.format_size(file['size'])}"
    if approval.encrypted:
        yield "    encrypted for its reader; nobody else can see what it says"
    if approval.because:
        yield f"    because: {output.sanitize_line(approval.because)}"
    if approval.signed:
        yield f"    {approval.signed}"
    request = f", request {approval.request[: output.ID_CHARS]}" if approval.request else ""
    rule = f"{output.sanitize_line(approval.rule)}; " if approval.rule else ""
    yield output.dim(f"    {rule}until {format_minute(approval.until)} UTC{request}")
