"""`peer message thread ID`: show a conversation."""

from __future__ import annotations

from collections.abc import Iterator

from peer.cli.arguments import id_argument
from peer.cli.commands.message import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.formatting.messages import format_message
from peer.mail.message import Message

MAX_INDENT_LEVELS = 8  # Deeper replies are not indented further, to fit the screen.


@group.command(
    "thread",
    short_help="Show a conversation from its beginning.",
    examples=["peer message thread k3vab2c7"],
)
@id_argument
def command(invocation: Invocation, id: str) -> None:
    """Show the conversation that a message belongs to, with each reply below its parent.

    Nothing is marked as read.
    """
    messages = invocation.open_peer().thread(id)
    output.print_result(invocation, messages, lambda: _format_thread(messages))


def _format_thread(messages: list[Message]) -> Iterator[str]:

    for number, message in enumerate(messages):
        if number:
            yield ""
        yield from format_message(
            message, indent="  " * min(message.details["level"], MAX_INDENT_LEVELS)
        )
