"""`peer message search WORDS`: search messages and published items by keyword."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import click

from peer.cli.arguments import number_option, parse_peer
from peer.cli.commands.message import group
from peer.cli.invocation import Invocation
from peer.cli.progress import Progress
from peer.core.clock import SystemClock
from peer.core.validation import parse_duration_ms
from peer.formatting import output
from peer.formatting.messages import format_message
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message


@group.command(
    "search",
    short_help="Search messages by keyword.",
    examples=[
        "peer message search copper",
        "peer message search battery fire --from scout --since 7d",
        "peer message search tin --json",
    ],
)
@click.argument("words", nargs=-1, required=True)
@click.option("--from", "author", metavar="NAME", help="Only items written by NAME")
@click.option(
    "--since", metavar="TIME", help="Only items received within this time, such as 7d or 12h"
)
@number_option("--limit", 1, 10_000, default=20, help="Maximum number of results")
def command(
    invocation: Invocation,
    words: tuple[str, ...],
    author: str | None,
    since: str | None,
    limit: int,
) -> None:
    """Search messages and published items by keyword, best match first.

    Each of WORDS must match the start of a word in the text. Nothing is marked as read.
    """
    name = None if author is None else parse_peer(author)
    since_ms = 0 if since is None else SystemClock().wall_ms() - parse_duration_ms(since, "--since")
    peer = invocation.open_inbox()
    mailbox = Mailbox(peer.home, peer.identity)
    with Progress() as progress:
        matches = mailbox.search(
            " ".join(words),
            name,
            since_ms,
            limit,
            lambda done, total, unit: progress.update(f"{done} of {total} {unit}"),
        )
    matches = peer.filter_readable(matches)
    output.print_result(invocation, matches, lambda: _format_matches(matches))


def _format_matches(matches: list[Message]) -> Iterator[str]:
    """Yield a snippet of each match."""
    if not matches:
        yield "No message contains all of these words"
        return

    for number, message in enumerate(matches):
        if number:
            yield ""
        yield from format_message(replace(message, text=message.details["snippet"]))
