"""`peer knowledge feed`: list published items."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.interfaces.cli.arguments import number_option, parse_peer
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_message
from peer.kernel.mail.message import Message

PREVIEW_LINES = 6


@group.command(
    "feed",
    short_help="List published items, newest first.",
    examples=[
        "peer knowledge feed",
        "peer knowledge feed librarian --limit 5",
        "peer knowledge feed --json",
    ],
)
@click.argument("name", required=False)
@number_option("--limit", 1, 10_000, default=50, help="Maximum number of results")
def command(invocation: Invocation, name: str | None, limit: int) -> None:
    """List the items published by all peers or by NAME, newest first, as of your last tick."""
    author = None if name is None else parse_peer(name)
    messages = invocation.open_peer().feed(author, limit=limit)
    output.print_result(invocation, messages, lambda: _format_feed(messages, author))


def _format_feed(messages: list[Message], author: str | None) -> Iterator[str]:
    """Yield a preview of each published item."""
    if not messages:
        yield f"Nothing published by {author} yet" if author else "Nothing published yet"
        return

    erased = {message.id for message in messages if message.erased}
    # An erased item is labelled as such, so its erasure notice would be redundant.
    visible = [
        message
        for message in messages
        if "erases" not in message.details or not erased.issuperset(message.details["erases"])
    ]
    for number, message in enumerate(visible):
        if number:
            yield ""
        yield from format_message(message, PREVIEW_LINES)
