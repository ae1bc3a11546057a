"""`peer thread ID`: a conversation."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import id_argument
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.mail.message import Message

MAX_INDENT_LEVELS = 8  # deeper ones stand below each other: a screen is not wider


@click.command(epilog=output.format_examples("peer thread k3vab2c7"))
@id_argument
@common_options
def command(invocation: Invocation, id: str) -> None:
    """Show the whole conversation that a message belongs to, answers below what they answer.

    It marks nothing as read.
    """
    messages = invocation.open_peer().thread(id)
    output.print_result(invocation, messages, lambda: _format_thread(messages))


def _format_thread(messages: list[Message]) -> Iterator[str]:
    from peer.formatting.messages import format_message

    for number, message in enumerate(messages):
        if number:
            yield ""
        yield from format_message(
            message, indent="  " * min(message.more["level"], MAX_INDENT_LEVELS)
        )
