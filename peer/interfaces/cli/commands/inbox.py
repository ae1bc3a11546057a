"""`peer inbox`: list unread messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count

if TYPE_CHECKING:
    from peer.kernel.mail.message import Message

PREVIEW_LINES = 6


@click.command(
    cls=PeerCommand,
    examples=[
        "peer inbox",
        "peer inbox --as librarian --json",
        "peer inbox --all",
    ],
)
@click.option("--all", "include_all", is_flag=True, help="Include messages that were already read")
@number_option("--limit", 1, default=20, help="Show only the newest N messages")
@click.option("--mark-read", is_flag=True, help="Mark the listed messages as read")
@click.option("--offline", is_flag=True, help="Do not check the shared folder for new messages")
def command(
    invocation: Invocation, *, include_all: bool, limit: int, mark_read: bool, offline: bool
) -> None:
    """List unread direct and broadcast messages: urgent ones first, then the oldest.

    New messages are received first. Listing does not mark a message as read; `peer message show`,
    `peer message reply` and --mark-read do. Published items are in `peer knowledge feed`. With
    --json, the oldest comes first.
    """
    peer = invocation.open_inbox()
    messages = peer.inbox(unread=not include_all, limit=limit, offline=offline)
    output.print_warning(peer.warning)
    omitted = 0
    if len(messages) == limit:
        omitted = peer.count_inbox(unread=not include_all) - limit
    output.print_result(
        invocation, messages, lambda: _format_inbox(messages, peer.name, include_all, omitted)
    )
    if omitted > 0 and invocation.json:
        output.print_note(f"peer: {format_count(omitted, 'older message')} left out; see --limit")
    if mark_read:
        output.ensure_output_written()
        peer.mark_read(messages)


def _format_inbox(
    messages: list[Message], name: str, include_read: bool, omitted: int
) -> Iterator[str]:
    """Yield a count, a preview of each message, and suggested commands."""
    noun = "message" if include_read else "unread message"
    if not messages:
        yield f"No {noun}s for {name}"
        return
    from peer.interfaces.formatting.messages import format_message, is_urgent

    newest = f"; the {len(messages)} newest:" if omitted else ""
    yield f"{format_count(len(messages) + omitted, noun)} for {name}{newest}"
    for message in sorted(messages, key=lambda message: not is_urgent(message)):
        yield ""
        yield from format_message(message, PREVIEW_LINES)
    first_id = messages[0].id[: output.ID_CHARS]
    yield ""
    if any(message.kind == "request" for message in messages):
        yield output.dim("  peer steward approvals")
    for suggestion in (
        f"peer message show {first_id}",
        f"peer message reply {first_id} -",
        "peer inbox --mark-read",
    ):
        yield output.dim(f"  {suggestion}")
