"""`peer message show`, `thread` and `save`: read a message, its conversation or its files."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.interfaces.cli.arguments import id_argument, parse_path
from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_message
from peer.kernel.mail.message import Message

MAX_INDENT_LEVELS = 8  # Deeper replies are not indented further, to fit the screen.


@group.command("show", examples=["peer message show k3vab2c7", "peer message show k3va --json"])
@id_argument
def show_message(invocation: Invocation, id: str) -> None:
    """Show one message in full and mark it as read.

    ID may be any unambiguous prefix of the message's ID.
    """
    peer = invocation.open_inbox()
    message = peer.message(id)
    output.print_result(invocation, message, lambda: format_message(message))
    output.ensure_output_written()
    peer.mark_read([message])


@group.command(
    "thread",
    short_help="Show a conversation from its beginning.",
    examples=["peer message thread k3vab2c7"],
)
@id_argument
def show_thread(invocation: Invocation, id: str) -> None:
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


@group.command(
    "save",
    examples=[
        "peer message save k3vab2c7",
        "peer message save k3va --to ~/Downloads",
        "peer message save k3va --name report.pdf",
    ],
)
@id_argument
@click.option(
    "--to",
    "folder",
    metavar="DIR",
    type=parse_path,
    default=".",
    help="Target folder  [default: the current folder]",
)
@click.option("--name", metavar="N", help="Only the attachment of this name")
def save_attachments(invocation: Invocation, id: str, folder: str, name: str | None) -> None:
    """Save the attachments of a message and print their paths.

    Existing files are never overwritten; a number is added to the name instead.
    """
    peer = invocation.open_peer()
    saved = peer.save(id, folder, name=name)
    value = {"id": peer.message(id).id, "saved": saved}
    output.print_committed(
        invocation,
        value,
        lambda: [
            f"{output.sanitize_line(file.path)}  {output.format_size(file.size)}" for file in saved
        ],
    )
