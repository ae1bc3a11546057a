"""`peer search WORDS`: messages and publications by their words."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import parse_duration_ms, parse_peer
from peer.cli.invocation import Invocation, read_wall_clock_ms
from peer.cli.options import common_options
from peer.cli.progress import Progress
from peer.formatting import output
from peer.mail.mailbox import Mailbox

if TYPE_CHECKING:
    from peer.mail.message import Message


@click.command(
    epilog=output.format_examples(
        "peer search copper",
        "peer search battery fire --from scout --since 7d",
        "peer search tin --json",
    )
)
@click.argument("words", nargs=-1, required=True)
@click.option("--from", "author", metavar="NAME", help="Only what NAME wrote")
@click.option("--since", metavar="TIME", help="Only what came in this time, such as 7d or 12h")
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=20, help="At most so many  [default: 20]"
)
@common_options
def command(
    invocation: Invocation,
    words: tuple[str, ...],
    author: str | None,
    since: str | None,
    limit: int,
) -> None:
    """Find messages and publications by their words, the best match first.

    Each of the words must begin a word of the text. Encrypted messages are not searched, not even
    your own. It marks nothing as read.
    """
    name = None if author is None else parse_peer(author)
    after = 0 if since is None else read_wall_clock_ms() - parse_duration_ms(since, "--since")
    mailbox = Mailbox(*invocation.open_home())
    with Progress() as progress:
        found = mailbox.search(
            " ".join(words),
            name,
            after,
            limit,
            lambda done, of, what: progress.update(f"{done} of {of} {what}"),
        )
    output.print_result(
        invocation, found, lambda: _format_matches(found, mailbox.count_encrypted(name, after))
    )


def _format_matches(matches: list[Message], unsearched: int) -> Iterator[str]:
    if not matches:
        yield "Nothing found with all these words"
        if unsearched:
            count = output.format_count(
                unsearched, "encrypted message is", "encrypted messages are"
            )
            yield output.dim(f"{count} not searched")
        return
    from dataclasses import replace

    from peer.formatting.messages import format_message

    for number, message in enumerate(matches):
        if number:
            yield ""
        yield from format_message(replace(message, text=message.more["snippet"]))
