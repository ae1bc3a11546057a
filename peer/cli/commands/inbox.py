"""`peer inbox`: what has not been read yet."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where

if TYPE_CHECKING:
    from peer.mail.message import Message

PREVIEW_LINES = 6


@click.command(
    epilog=output.examples("peer inbox", "peer inbox --as librarian --json", "peer inbox --all")
)
@click.option("--all", "everything", is_flag=True, help="Also messages that were read before")
@click.option(
    "--limit", type=click.IntRange(1), default=20, metavar="N",
    help="How many, the newest  [default: 20]",
)  # fmt: skip
@click.option("--mark-read", is_flag=True, help="Mark what is shown as read")
@click.option("--offline", is_flag=True, help="Do not look into the shared folder first")
@common
def command(where: Where, everything: bool, limit: int, mark_read: bool, offline: bool) -> None:
    """List unread messages to you, and to all; urgent ones first, then the oldest.

    What has arrived is taken in first. Listing marks nothing as read: `peer read`, `peer reply` and
    --mark-read do. What others published is in `peer feed`. With --json the oldest come first.
    """
    peer = where.reading()
    messages = peer.inbox(unread=not everything, limit=limit, offline=offline)
    if peer.warning is not None:
        output.aside(f"peer: {output.line(peer.warning)}")
    left = 0
    if len(messages) == limit:
        left = peer.home.messages.count(everything=everything) - limit
    output.answer(where, messages, lambda: _lines(messages, peer.name, everything, left))
    if left > 0 and where.json:
        output.aside(f"peer: {output.counted(left, 'older message')} left out; see --limit")
    if mark_read:
        output.seen()
        peer.mark_read(messages)


def _lines(messages: list[Message], name: str, everything: bool, left: int) -> Iterator[str]:
    what = "message" if everything else "unread message"
    if not messages:
        yield f"No {what}s for {name}"
        return
    from peer.cli.items import is_urgent, message_lines

    newest = f"; the {len(messages)} newest:" if left else ""
    yield f"{output.counted(len(messages) + left, what)} for {name}{newest}"
    for message in sorted(messages, key=lambda message: not is_urgent(message)):
        yield ""
        yield from message_lines(message, PREVIEW_LINES)
    first = messages[0].id[: output.ID_CHARS]
    yield ""
    if any(message.kind == "request" for message in messages):
        yield output.dim("  peer approvals")
    for next_ in (f"peer read {first}", f"peer reply {first} -", "peer inbox --mark-read"):
        yield output.dim(f"  {next_}")
