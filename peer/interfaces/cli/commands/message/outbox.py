"""`peer message outbox`: list and cancel messages that have not been received yet."""

from __future__ import annotations

from collections.abc import Iterator

from peer.interfaces.cli.arguments import id_argument
from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count, format_minute, truncate
from peer.kernel.mail.message import Message

PREVIEW_CHARS = 36


@group.command(
    "outbox",
    short_help="List sent messages that have not been received yet.",
    examples=["peer message outbox", "peer message outbox --json", "peer message cancel k3va"],
)
def list_outbox(invocation: Invocation) -> None:
    """List the messages that their recipients have not confirmed, oldest first, with reasons.

    A "queued" message is still in this home, a "delivered" one is in the shared folder, a "held"
    one needs an approval, and an "expired" one was not received in time.
    """
    peer = invocation.open_peer()
    messages = peer.outbox()
    output.print_result(invocation, messages, lambda: _format_outbox(messages, peer.name))


def _format_outbox(messages: list[Message], name: str) -> Iterator[str]:
    """Yield the pending messages, grouped by recipient."""
    if not messages:
        yield f"All messages from {name} have been received"
    for recipient in dict.fromkeys(message.to for message in messages):
        pending = [message for message in messages if message.to == recipient]
        yield f"{output.bold(recipient)}  {format_count(len(pending), 'message')}"
        yield from _format_recipient_messages(pending)


def _format_recipient_messages(messages: list[Message]) -> Iterator[str]:
    """Yield one recipient's messages, showing each cause of delay once per run of messages."""
    last_cause = None
    for message in messages:
        if (cause := (message.details["explanation"], message.details["next_step"])) != last_cause:
            last_cause = cause
            yield f"  {output.sanitize_line(cause[0])}"
            yield output.dim(f"    → {output.sanitize_line(cause[1])}")
        text = truncate(output.sanitize_line(message.text[:200]), PREVIEW_CHARS)
        short_id = message.id[: output.ID_CHARS]
        state = "en route" if message.state == "delivered" and "@" in message.to else message.state
        yield f"  {short_id}  {state:<9}  {format_minute(message.at)}  {message.kind}  {text}"


@group.command("cancel", examples=["peer message cancel k3vab2c7"])
@id_argument
def cancel_message(invocation: Invocation, id: str) -> None:
    """Cancel a queued message, or remove an expired one.

    A delivered message cannot be cancelled, because it may already have been read.
    """
    output.print_cancelled(invocation, invocation.open_peer().cancel(id))
