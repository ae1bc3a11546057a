"""`peer message show`: read a message within its conversation, or save its files."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

from peer.bus.mail.message import Message
from peer.home.text import format_count
from peer.interfaces import reading
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import PREVIEW_LINES, format_message
from peer.interfaces.handle import PeerHandle
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Id, Param, parse_path

if TYPE_CHECKING:
    from peer.bus.mail.save_attachments import Saved

MAX_INDENT_LEVELS = 8  # Deeper replies are not indented further, to fit the screen.
MAX_CONTEXT_MESSAGES = 10  # On each side of the message.


@operation(
    "message show",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer message show k3vab2c7", "peer message show k3va --save ~/Downloads"],
)
def show(
    peer: PeerHandle,
    id: Id,
    *,
    save: Annotated[str | None, Param(metavar="DIR", parse=parse_path, is_path=True)] = None,
) -> Result[Message]:
    """Show a message in its conversation, and mark it as read.

    ID may be any unambiguous prefix.

    Note: The other messages are shortened, and stay unread.

    Args:
        save: Save its attachments in this folder, without overwriting any file.
    """
    message = reading.get_message(peer, id)
    thread = reading.list_thread(peer, message.id)
    if message.id not in (each.id for each in thread):  # Threads leave out some items.
        thread = [message.with_fields(level=0)]
    saved = [] if save is None else save_files(peer, message.id, save)
    lines = [*_format_conversation(message, thread)]
    lines += [
        f"saved {output.sanitize_line(file.path)}  {output.format_size(file.size)}"
        for file in saved
    ]
    document = message.to_json() | {"conversation": thread, "saved": saved}
    return Result(
        message, lines, json=document, on_shown=lambda: reading.mark_read(peer, [message])
    )


def save_files(peer: PeerHandle, id: str, folder: str = ".") -> list[Saved]:
    """Save an item's attachments in a folder, without overwriting any file.

    Raises:
        NotFoundError: The item has no attachment.
        ShareError: A published attachment cannot be downloaded now.
        UsageError: The folder is not writable.
    """
    from peer.bus.mail.save_attachments import save_attachments

    stored = peer.home.messages.get(reading.get_message(peer, id).id)
    return save_attachments(peer.local, stored, os.path.abspath(folder))


def _format_conversation(shown: Message, thread: list[Message]) -> Iterator[str]:
    """Yield one message in full among previews of the nearest others, each below its parent."""
    index = [message.id for message in thread].index(shown.id)
    nearest = thread[max(index - MAX_CONTEXT_MESSAGES, 0) : index + MAX_CONTEXT_MESSAGES + 1]
    for message in nearest:
        yield from [] if message is nearest[0] else [""]
        indent = "  " * min(message.details["level"], MAX_INDENT_LEVELS)
        yield from format_message(
            message, None if message.id == shown.id else PREVIEW_LINES, indent
        )
    if omitted := len(thread) - len(nearest):
        yield output.dim(f"{format_count(omitted, 'other message')} left out; --json lists all")
