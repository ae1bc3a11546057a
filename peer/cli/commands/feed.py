"""`peer feed`: what was published, newest first."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import parse_peer
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.mail.message import Message

PREVIEW_LINES = 6


@click.command(
    epilog=output.format_examples("peer feed", "peer feed librarian --limit 5", "peer feed --json")
)
@click.argument("name", required=False)
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=50, help="At most so many  [default: 50]"
)
@common_options
def command(invocation: Invocation, name: str | None, limit: int) -> None:
    """List what everybody, or NAME, published, newest first, as of your last tick."""
    author = None if name is None else parse_peer(name)
    messages = invocation.open_peer().feed(author, limit=limit)
    output.print_result(invocation, messages, lambda: _format_feed(messages, author))


def _format_feed(messages: list[Message], author: str | None) -> Iterator[str]:
    if not messages:
        yield f"Nothing published by {author} yet" if author else "Nothing published yet"
        return
    from peer.formatting.messages import format_message

    erased = {one.id for one in messages if one.erased}
    # What was erased says so itself; that somebody said so need not stand beside it.
    shown = [
        one
        for one in messages
        if "erases" not in one.more or not erased.issuperset(one.more["erases"])
    ]
    for number, message in enumerate(shown):
        if number:
            yield ""
        yield from format_message(message, PREVIEW_LINES)
