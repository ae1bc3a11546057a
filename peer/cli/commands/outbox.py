"""`peer outbox`: what was not received yet, and why; `peer outbox cancel`: take it back."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import id_argument
from peer.cli.where import Where

if TYPE_CHECKING:
    from peer.mail.message import Message

TEXT_CHARS = 36


@click.group(
    invoke_without_command=True,
    epilog=output.examples("peer outbox", "peer outbox --json", "peer outbox cancel k3va"),
)
@common
def command(where: Where) -> None:
    """List messages that their reader has not confirmed yet, oldest first, and why each waits.

    "queued" ones wait in this home, "delivered" ones lie in the shared folder, "held" ones wait for
    a steward's approval, and "expired" ones were not received in time.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    peer = where.peer()
    messages = peer.outbox()
    output.answer(where, messages, lambda: _lines(messages, peer.name))


def _lines(messages: list[Message], name: str) -> Iterator[str]:
    if not messages:
        yield f"Every message of {name} was received"
    for reader in dict.fromkeys(one.to for one in messages):
        mine = [one for one in messages if one.to == reader]
        yield f"{output.bold(reader)}  {output.counted(len(mine), 'message')}"
        yield from _of_one(mine)


def _of_one(messages: list[Message]) -> Iterator[str]:
    """The messages for one reader; a cause is told once for those that follow one another."""
    from peer.core.rows import cut, minute

    last = None
    for one in messages:
        if (cause := (one.more["why"], one.more["next"])) != last:
            last = cause
            yield f"  {output.line(cause[0])}"
            yield output.dim(f"    → {output.line(cause[1])}")
        text = cut(output.line(one.text[:200]), TEXT_CHARS)
        short = one.id[: output.ID_CHARS]
        state = "under way" if one.state == "delivered" and "@" in one.to else one.state
        yield f"  {short}  {state:<9}  {minute(one.at)}  {one.kind}  {text}"


@command.command(epilog=output.examples("peer outbox cancel k3vab2c7"))
@id_argument
@common
def cancel(where: Where, id: str) -> None:
    """Take back a queued message, or remove an expired one.

    What has been delivered cannot be taken back: it may have been read.
    """
    output.cancelled(where, where.peer().cancel(id))
