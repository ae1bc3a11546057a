"""`peer knowledge feed`: list published items."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from peer.bus.mail.message import Message
from peer.interfaces import reading
from peer.interfaces.formatting.messages import PREVIEW_LINES, format_message
from peer.interfaces.handle import PeerHandle
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param, parse_peer


@operation(
    "knowledge feed",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer knowledge feed", "peer knowledge feed librarian --limit 5"],
)
def feed(
    peer: PeerHandle,
    name: Annotated[str | None, Param(parse=parse_peer)] = None,
    *,
    limit: Annotated[int, Param(bounds=(1, 10_000))] = 50,
) -> Result[list[Message]]:
    """List published items, newest first.

    Note: These are the items of all peers or of NAME, as of your last tick.

    Args:
        limit: Maximum number of results.
    """
    messages = reading.filter_readable(peer, reading.open_mailbox(peer).list_feed(name, limit))
    return Result(messages, _format_feed(messages, name))


def _format_feed(messages: list[Message], author: str | None) -> Iterator[str]:
    """Yield a preview of each published item."""
    if not messages:
        yield f"Nothing published by {author} yet" if author else "Nothing published yet"
        return

    erased = {message.id for message in messages if message.erased}
    # An erased item is labelled as such, so its erasure notice would be redundant.
    visible = [
        message
        for message in messages
        if "erases" not in message.details or not erased.issuperset(message.details["erases"])
    ]
    for number, message in enumerate(visible):
        if number:
            yield ""
        yield from format_message(message, PREVIEW_LINES)
