"""`peer outbox`: what was not received yet, and why; `peer outbox cancel`: take it back."""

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

PREVIEW_CHARS = 36


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer outbox", "peer outbox --json", "peer outbox cancel k3va"),
)
@common_options
def command(invocation: Invocation) -> None:
    """List messages that their reader has not confirmed yet, oldest first, and why each waits.

    "queued" ones wait in this home, "delivered" ones lie in the shared folder, "held" ones wait for
    a steward's approval, and "expired" ones were not received in time.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    peer = invocation.open_peer()
    messages = peer.outbox()
    output.print_result(invocation, messages, lambda: _format_outbox(messages, peer.name))


def _format_outbox(messages: list[Message], name: str) -> Iterator[str]:
    if not messages:
        yield f"Every message of {name} was received"
    for reader in dict.fromkeys(one.to for one in messages):
        mine = [one for one in messages if one.to == reader]
        yield f"{output.bold(reader)}  {output.format_count(len(mine), 'message')}"
        yield from _format_recipient_messages(mine)


def _format_recipient_messages(messages: list[Message]) -> Iterator[str]:
    """The messages for one reader; a cause is told once for those that follow one another."""
    from peer.core.text import format_minute, truncate

    last = None
    for one in messages:
        if (cause := (one.more["why"], one.more["next"])) != last:
            last = cause
            yield f"  {output.sanitize_line(cause[0])}"
            yield output.dim(f"    → {output.sanitize_line(cause[1])}")
        text = truncate(output.sanitize_line(one.text[:200]), PREVIEW_CHARS)
        short = one.id[: output.ID_CHARS]
        state = "under way" if one.state == "delivered" and "@" in one.to else one.state
        yield f"  {short}  {state:<9}  {format_minute(one.at)}  {one.kind}  {text}"


@command.command(epilog=output.format_examples("peer outbox cancel k3vab2c7"))
@id_argument
@common_options
def cancel(invocation: Invocation, id: str) -> None:
    """Take back a queued message, or remove an expired one.

    What has been delivered cannot be taken back: it may have been read.
    """
    output.print_cancelled(invocation, invocation.open_peer().cancel(id))
