"""The MCP tools with which a session sends and reads messages.

A message counts as read only when the client returns the cursor of the result that showed it, which
proves that the result arrived.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from peer.api.peer import Peer
from peer.core.untrusted import UNTRUSTED_NOTICE
from peer.formatting import output
from peer.formatting.messages import (
    format_message,
    is_urgent,
)
from peer.integrations.mcp.runner import (
    MAX_ITEMS,
    ToolRunner,
    check_range,
)
from peer.mail.message import Message
from peer.mail.send import Kind, Sent
from peer.stewards.verify import list_signed_halts
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    pass


MAX_WAIT_S = 300
POLL_INTERVAL_S = 1
PREVIEW_CHARS = 2_000
MAX_PART_CHARS = 20_000
_NO_IDS: frozenset[str] = frozenset()


class InboxSession:
    """The `read_inbox` tool, which tracks the messages shown in full or in part per cursor."""

    def __init__(self, runner: ToolRunner) -> None:
        self._runner = runner
        self._shown_by_cursor: dict[str, tuple[frozenset[str], frozenset[str]]] = {
            "": (_NO_IDS, _NO_IDS)
        }
        self._reported_halts: set[str] = set()

    async def read_inbox(self, cursor: str = "", wait_s: int = 0, limit: int = 20) -> str:
        """List unread messages, urgent ones first.

        Pass the `cursor` of the previous result to mark its messages as read and get only new ones.

        Set `wait_s` (up to 300; stay below your tool timeout) to wait for a new message or a halt
        instead of polling.
        """
        from anyio import current_time, sleep

        def poll_inbox(peer: Peer) -> Iterator[str]:
            check_range("wait_s", wait_s, 0, MAX_WAIT_S)
            return self._format_new_messages(
                peer, cursor, check_range("limit", limit, 1, MAX_ITEMS), new_ids
            )

        new_ids: list[str] = []
        deadline = current_time() + wait_s
        while True:
            text = await self._runner.run_handler(poll_inbox)
            if new_ids or current_time() >= deadline:
                return text
            await sleep(POLL_INTERVAL_S)

    def _format_new_messages(
        self, peer: Peer, cursor: str, limit: int, new_ids: list[str]
    ) -> Iterator[str]:
        """Yield halts and unseen messages, and append the newly reported IDs to `new_ids`."""
        if cursor not in self._shown_by_cursor:
            raise UsageError(
                "unknown cursor for this session; omit `cursor` to list all unread messages"
            )
        shown_in_full, shown_in_part = self._shown_by_cursor[cursor]
        unread = peer.inbox()
        if peer.warning is not None:
            yield output.sanitize_line(peer.warning)
        for halt in list_signed_halts(peer.context):
            yield f"halted by a steward; do not process or send anything; {halt['signed']}"
            new_ids += {halt["id"]} - self._reported_halts
            self._reported_halts.add(halt["id"])
        if seen := [message for message in unread if message.id in shown_in_full]:
            peer.mark_read(seen)
        unseen = [message for message in unread if message.id not in shown_in_full | shown_in_part]
        batch = sorted(unseen, key=lambda message: not is_urgent(message))[:limit]
        new_ids += [message.id for message in batch]
        yield from format_previews(batch)
        if batch:
            truncated = frozenset(
                message.id for message in batch if len(message.text) > PREVIEW_CHARS
            )
            cursor = f"{batch[-1].id[: output.ID_CHARS]}.{len(self._shown_by_cursor)}"
            self._shown_by_cursor[cursor] = (
                frozenset(message.id for message in batch) - truncated,
                shown_in_part | truncated,
            )
        remainder = f"{len(unseen) - len(batch)} more; " if len(unseen) > len(batch) else ""
        yield f"{remainder}cursor {cursor}" if cursor else ""


def send_message(
    peer: Peer, to: str, text: str, kind: Kind = "note", urgent: bool = False
) -> Iterator[str]:
    """Send a message to one peer, to several (comma-separated names), or to `all`."""
    names = [name.strip() for name in to.split(",")]
    yield from format_sent(peer.send(names, text, kind=kind, priority=1 if urgent else 2))


def read_message(peer: Peer, id: str, start: int = 0) -> Iterator[str]:
    """Show a message in full and mark it as read. Use `start` to page through a long one."""
    message = peer.message(id)
    yield UNTRUSTED_NOTICE
    yield from _format_message_part(
        message, check_range("start", start, 0, len(message.text)), MAX_PART_CHARS
    )
    peer.mark_read([message])


def reply(peer: Peer, id: str, text: str) -> Iterator[str]:
    """Reply to the author of a message and mark the message as read."""
    yield from format_sent(peer.reply(id, text))


def format_previews(messages: Iterable[Message]) -> Iterator[str]:
    """Yield the start of each message, after a notice that the content is untrusted."""
    number = 0
    for number, message in enumerate(messages, 1):
        if number == 1:
            yield UNTRUSTED_NOTICE
        yield from _format_message_part(message, 0, PREVIEW_CHARS)
    if not number:
        yield "No messages"


def _format_message_part(message: Message, start: int, max_chars: int) -> Iterator[str]:
    """Yield up to `max_chars` of a message from `start`, and how to read the rest."""
    end = start + max_chars
    yield from format_message(replace(message, text=message.text[start:end]))
    if (remaining := len(message.text) - end) > 0:
        yield f"{remaining} more characters: call read_message with start {end}"


def format_sent(sent: Sent) -> Iterator[str]:
    yield f"{output.describe_delivery(sent)}; id {' '.join(sent.ids)}"
