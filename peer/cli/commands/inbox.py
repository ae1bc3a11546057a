"""`peer inbox`: what has not been read yet."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.mail.message import Message

PREVIEW_LINES = 6


@click.command(
    epilog=output.format_examples(
        "peer inbox", "peer inbox --as librarian --json", "peer inbox --all"
    )
)
@click.option("--all", "everything", is_flag=True, help="Also messages that were read before")
@click.option(
    "--limit",
    type=click.IntRange(1),
    default=20,
    metavar="N",
    help="How many, the newest  [default: 20]",
)
@click.option("--mark-read", is_flag=True, help="Mark what is shown as read")
@click.option("--offline", is_flag=True, help="Do not look into the shared folder first")
@common_options
def command(
    invocation: Invocation, everything: bool, limit: int, mark_read: bool, offline: bool
) -> None:
    """List unread messages to you, and to all; urgent ones first, then the oldest.

    What has arrived is taken in first. Listing marks nothing as read: `peer read`, `peer reply` and
    --mark-read do. What others published is in `peer feed`. With --json the oldest come first.
    """
    peer = invocation.open_inbox()
    messages = peer.inbox(unread=not everything, limit=limit, offline=offline)
    if peer.warning is not None:
        output.print_note(f"peer: {output.sanitize_line(peer.warning)}")
    left = 0
    if len(messages) == limit:
        left = peer.home.messages.count_inbox(include_read=everything) - limit
    output.print_result(
        invocation, messages, lambda: _format_inbox(messages, peer.name, everything, left)
    )
    if left > 0 and invocation.json:
        output.print_note(
            f"peer: {output.format_count(left, 'older message')} left out; see --limit"
        )
    if mark_read:
        output.ensure_output_written()
        peer.mark_read(messages)


def _format_inbox(
    messages: list[Message], name: str, include_read: bool, omitted: int
) -> Iterator[str]:
    what = "message" if include_read else "unread message"
    if not messages:
        yield f"No {what}s for {name}"
        return
    from peer.formatting.messages import format_message, is_urgent

    newest = f"; the {len(messages)} newest:" if omitted else ""
    yield f"{output.format_count(len(messages) + omitted, what)} for {name}{newest}"
    for message in sorted(messages, key=lambda message: not is_urgent(message)):
        yield ""
        yield from format_message(message, PREVIEW_LINES)
    first = messages[0].id[: output.ID_CHARS]
    yield ""
    if any(message.kind == "request" for message in messages):
        yield output.dim("  peer approvals")
    for next_ in (f"peer read {first}", f"peer reply {first} -", "peer inbox --mark-read"):
        yield output.dim(f"  {next_}")
