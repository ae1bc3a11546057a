"""`peer inbox`: list unread messages."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count
from peer.kernel.platform.terminal import is_broken_pipe, is_output_closed

if TYPE_CHECKING:
    from peer.interfaces.api.inbox import InboxApi
    from peer.kernel.mail.message import Message

PREVIEW_LINES = 6


@click.command(
    cls=PeerCommand,
    examples=[
        "peer inbox",
        "peer inbox --as librarian --json",
        "peer inbox --all",
        "peer inbox --follow",
    ],
)
@click.option("--all", "include_all", is_flag=True, help="Include messages that were already read")
@number_option("--limit", 1, default=20, help="Show only the newest N messages")
@click.option("--mark-read", is_flag=True, help="Mark the listed messages as read")
@click.option("--offline", is_flag=True, help="Do not check the shared folder for new messages")
@click.option("--follow", is_flag=True, help="Keep printing messages as they arrive")
def command(
    invocation: Invocation,
    *,
    include_all: bool,
    limit: int,
    mark_read: bool,
    offline: bool,
    follow: bool,
) -> None:
    """List unread direct and broadcast messages: urgent ones first, then the oldest.

    New messages are received first. Listing does not mark a message as read; `peer message show`,
    `peer message reply` and --mark-read do. Published items are in `peer knowledge feed`. With
    --json, the oldest comes first. With --follow, messages are printed in order of arrival until
    Ctrl-C is pressed, and --json prints one object per line.
    """
    peer = invocation.open_inbox()
    if follow:
        batches = peer.follow_inbox(unread=not include_all, limit=limit, offline=offline)
        with suppress(KeyboardInterrupt):
            _print_batches(invocation, peer, batches, mark_read=mark_read)
        return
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


def _print_batches(
    invocation: Invocation, peer: InboxApi, batches: Iterator[list[Message]], *, mark_read: bool
) -> None:
    """Print each message as it arrives, until the reader of stdout goes away."""
    from peer.interfaces.formatting.messages import format_message

    warning = None
    for index, messages in enumerate(batches):
        if index == 0 and not invocation.json:
            output.print_note(f"following the inbox of {peer.name}; press Ctrl-C to stop")
        if peer.warning not in (None, warning):
            output.print_warning(peer.warning)
        warning = peer.warning
        for message in messages:
            lines = [] if invocation.json else [*format_message(message, PREVIEW_LINES), ""]
            output.print_result(invocation, message, lines.copy)
            stdout = output.get_failed_stdout()
            if stdout is not None and is_broken_pipe(stdout.error):
                stdout.clear_error()
                return
            output.ensure_output_written()
            if mark_read:
                peer.mark_read([message])
        if is_output_closed():
            return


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
