"""`peer message reply ID TEXT`: reply to a message."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import id_argument, require_text, text_options
from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.kernel.mail.wake_report import explain_sent


@group.command(
    "reply",
    short_help="Reply to a message.",
    examples=[
        'peer message reply k3vab2c7 "thank you"',
        "peer message reply k3va --file answer.txt",
    ],
)
@id_argument
@text_options
@click.option("--only", is_flag=True, help="Reply only to the sender of a forwarded question")
@click.option("--squad", is_flag=True, help="Reply also to the squad that got the message")
@allow_secret_option
def command(invocation: Invocation, id: str, text: str | None, only: bool, squad: bool) -> None:
    """Reply to a message in the same thread and mark the message as read.

    If the sender forwarded another peer's question, the reply goes to both, unless you give --only.
    """
    peer = invocation.open_outbox()
    sent = peer.reply(id, require_text(text), only=only, squad=squad)
    output.print_sent(invocation, sent, explain_sent(peer.local, sent, is_reply=True))
