"""`peer approvals`: what waits for a steward's approval."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from peer.core.rows import minute

if TYPE_CHECKING:
    from peer.api.states import Approval

TEXT_LINES = 6


@click.command(
    epilog=output.examples(
        "peer approvals", "peer approvals --as core --json", "peer approvals --all"
    )
)
@click.option("--all", "everything", is_flag=True, help="Also what was answered, or is over")
@common
def command(where: Where, everything: bool) -> None:
    """List what waits for a steward's approval, oldest first.

    A steward sees what peers ask for, as of the last tick of the steward's mailbox. A peer sees
    what it has asked for.
    """
    from peer.api.peer import Peer

    peer = Peer(*where.asker(), ends_when_frozen=True)
    found = [one for one in peer.approvals() if everything or one.state in ("open", "invalid")]
    output.answer(where, found, lambda: _lines(found, peer.status().notices))


def _lines(found: list[Approval], notices: tuple[str, ...]) -> Iterator[str]:
    if not found:
        yield "No pending approvals"
    for one in found:
        yield from _one(one)
    if any(one.state == "open" and one.request for one in found):
        yield output.dim("peer approve ID · peer deny ID --because TEXT · peer read REQUEST")
    for notice in notices:
        yield f"in the next digest for stewards: {output.line(notice)}"


def _one(one: Approval) -> Iterator[str]:
    from peer.cli.items import text_lines

    who, kind = output.line(one.sender), output.line(one.kind)
    wish = f"{who} asks to {one.effect} {kind} → {output.line(one.to)}"
    if one.effect == "run":
        wish = f"{who} wants to run, by {kind}:"
    state = output.bold(one.state) if one.state == "open" else one.state
    short = one.id[: output.ID_CHARS]
    yield f"{output.bold(short)}  {state}  {wish}"
    if one.text:
        yield from text_lines(one.text, TEXT_LINES, f"peer read {(one.request or one.id)[:8]}")
    for file in one.attachments:
        yield f"  + {output.line(file['name']) or 'attachment'}  {output.bytes_(file['size'])}"
    if one.encrypted:
        yield "    encrypted for its reader; nobody else can see what it says"
    if one.because:
        yield f"    because: {output.line(one.because)}"
    if one.signed:
        yield f"    {one.signed}"
    request = f", request {one.request[: output.ID_CHARS]}" if one.request else ""
    rule = f"{output.line(one.rule)}; " if one.rule else ""
    yield output.dim(f"    {rule}until {minute(one.until)} UTC{request}")
