"""`peer reply ID TEXT`: answer a message."""

from __future__ import annotations

import click

from peer.cli.arguments import id_argument, require_text, text_options
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(
    epilog=output.format_examples(
        'peer reply k3vab2c7 "thank you"', "peer reply k3va --file answer.txt"
    )
)
@id_argument
@text_options
@click.option("--only", is_flag=True, help="To the author alone, not to who asked the author")
@common_options
def command(invocation: Invocation, id: str, text: str | None, only: bool) -> None:
    """Answer the author of a message, in the same thread, and mark the message as read.

    If the author passed on somebody else's question, the answer goes to both; with --only, to the
    author alone.
    """
    output.print_sent(invocation, invocation.open_outbox().reply(id, require_text(text), only=only))
