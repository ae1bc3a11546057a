"""The MCP tools with which a session sends messages and reads its inbox.

A message that was shown in full counts as read only when the client returns the cursor of that
result or the turn ends, which proves that the result arrived.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Literal

from peer.bus.mail.message import Message
from peer.bus.mail.send import Kind, Sent
from peer.coding.sessions.runtime.inbox import mark_shown
from peer.coding.sessions.runtime.withheld import find_own_obstacle
from peer.coding.tasks.storage.session_tasks import list_updates
from peer.home.caller import UNREGISTERED
from peer.home.local_peer import LocalPeer
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_message, is_urgent
from peer.interfaces.mcp.operation_tools import format_tool_result
from peer.interfaces.mcp.runner import MAX_ITEMS, MAX_WAIT_S, ToolRunner, check_range
from peer.interfaces.operations.knowledge.add import describe_matches
from peer.interfaces.operations.send import send
from peer.interfaces.sending import describe_delivery
from peer.membership.stewards.verify import list_signed_halts
from soma_protocol.errors import UsageError
from soma_protocol.page import ALL
from soma_protocol.records import replace

PREVIEW_CHARS = 2_000
MAX_PART_CHARS = 20_000
_NO_IDS: frozenset[str] = frozenset()
# A question mark that ends a sentence, unlike one in a URL, or a full-width or Arabic one.
_QUESTION_MARK = re.compile(r"\?[\"')*_]*(\s|$)|[\uff1f\u061f]")


class InboxReader:
    """The `read_inbox` tool, which tracks the messages shown in full or in part per cursor."""

    def __init__(
        self, runner: ToolRunner, format_updates: Callable[[Peer, int], Iterable[str]]
    ) -> None:
        """Take a function that formats up to a number of finished tasks, and marks them as seen."""
        self._runner = runner
        self._format_updates = format_updates
        self._shown_by_cursor: dict[str, tuple[frozenset[str], frozenset[str]]] = {
            "": (_NO_IDS, _NO_IDS)
        }
        self._reported_halts: set[str] = set()

    async def read_inbox(self, cursor: str = "", wait_s: int = 0, limit: int = 20) -> str:
        """List unread messages and task outcomes. `cursor` marks the last list as read."""
        warning = None

        def has_news(peer: Peer) -> bool:
            nonlocal warning
            check_range("limit", limit, 1, MAX_ITEMS)
            unseen = self._select_unseen(peer, cursor, peer.inbox())
            warning = peer.warning
            halt_ids = {halt["id"] for halt in list_signed_halts(peer.local)}
            return bool(
                unseen
                or halt_ids - self._reported_halts
                or list_updates(peer.home, _get_session_id(peer))
            )

        def format_news(peer: Peer) -> Iterator[str]:
            if warning is not None:
                yield output.sanitize_line(warning)
            self._reported_halts.update(halt["id"] for halt in list_signed_halts(peer.local))
            yield from format_halts(peer)
            if wait_s > 0 and not is_met:
                yield describe_timeout(peer.local, wait_s, "a trusted message")
            yield from self._format_unseen(peer, cursor, limit)

        is_met = await self._runner.wait_until(has_news, wait_s)
        return await self._runner.run_handler(format_news)

    def _select_unseen(self, peer: Peer, cursor: str, unread: list[Message]) -> list[Message]:
        """Mark the messages that a cursor acknowledges as read, and return those after it."""
        if cursor not in self._shown_by_cursor:
            raise UsageError(
                "unknown cursor for this session; omit `cursor` to list all unread messages"
            )
        shown_in_full, shown_in_part = self._shown_by_cursor[cursor]
        if seen := [message for message in unread if message.id in shown_in_full]:
            peer.mark_read(seen)
        return [message for message in unread if message.id not in shown_in_full | shown_in_part]

    def _format_unseen(self, peer: Peer, cursor: str, limit: int) -> Iterator[str]:
        """Yield up to `limit` messages after a cursor and as many updates, then the next cursor."""
        unseen = self._select_unseen(peer, cursor, peer.inbox(offline=True))
        batch = sorted(unseen, key=lambda message: not is_urgent(message))[:limit]
        outcomes = list(self._format_updates(peer, limit))
        yield from format_previews(batch) if batch or not outcomes else [UNTRUSTED_NOTICE]
        yield from outcomes
        if batch:
            truncated = frozenset(
                message.id for message in batch if len(message.text) > PREVIEW_CHARS
            )
            complete = frozenset(message.id for message in batch) - truncated
            mark_shown(peer.local, _get_session_id(peer), complete)
            shown_in_part = self._shown_by_cursor[cursor][1] | truncated
            cursor = f"{batch[-1].id[: output.ID_CHARS]}.{len(self._shown_by_cursor)}"
            self._shown_by_cursor[cursor] = (complete, shown_in_part)
        remainder = f"{len(unseen) - len(batch)} more; " if len(unseen) > len(batch) else ""
        yield f"{remainder}cursor {cursor}" if cursor else ""


def _get_session_id(peer: Peer) -> int:
    return peer.caller.session_id or UNREGISTERED


def format_halts(peer: Peer) -> Iterator[str]:
    """Yield a line for each halt that covers the peer, with its signers."""
    for halt in list_signed_halts(peer.local):
        yield f"halted by a steward; do not process or send anything; {halt['signed']}"


def send_message(
    peer: Peer,
    to: str,
    text: str,
    *,
    kind: Literal["auto", Kind] = "auto",
    urgent: bool = False,
    topics: str = "",
) -> Iterator[str]:
    """Tell or ask another machine, agent or person.

    to: NAME, NAME/AGENT or NAME/SESSION (see status), or all to ask the team.
    kind: question if you need an answer; auto looks for a question mark.
    """
    if kind == "auto":
        kind = "question" if topics or _QUESTION_MARK.search(text) else "note"
    if to.strip() == ALL and kind == "question" and not urgent:
        yield from _ask_team(peer, text, topics)
        return
    arguments = {"to": to, "text": text, "kind": kind, "topics": topics.split()}
    yield from format_tool_result(
        send.run(peer.local, arguments | {"priority": 1 if urgent else 2})
    )


def _ask_team(peer: Peer, text: str, topics: str) -> Iterator[str]:
    """Publish a question for the likeliest experts, and show similar insights at once."""
    sent = peer.ask(text, topics=topics.split())
    yield from format_sent(sent)
    yield from describe_matches(sent)


def read_message(peer: Peer, id: str, start: int = 0) -> Iterator[str]:
    """Show a message in full."""
    message = peer.message(id)
    yield UNTRUSTED_NOTICE
    yield from format_message_part(
        message, check_range("start", start, 0, len(message.text)), MAX_PART_CHARS
    )
    peer.mark_read([message])


def format_previews(messages: Iterable[Message]) -> Iterator[str]:
    """Yield the start of each message, after a notice that the content is untrusted."""
    number = 0
    for number, message in enumerate(messages, 1):
        if number == 1:
            yield UNTRUSTED_NOTICE
        yield from format_message_part(message, 0, PREVIEW_CHARS)
    if not number:
        yield "No messages"


def format_message_part(message: Message, start: int, max_chars: int) -> Iterator[str]:
    """Yield up to `max_chars` of a message from `start`, and how to read the rest."""
    end = start + max_chars
    yield from format_message(replace(message, text=message.text[start:end]))
    if (remaining := len(message.text) - end) > 0:
        yield f"{remaining} more characters: call read_message with start {end}"


def format_sent(sent: Sent) -> Iterator[str]:
    """Yield the delivery state and the IDs of sent items."""
    yield f"{describe_delivery(sent)}; id {' '.join(sent.ids)}"


def describe_timeout(peer: LocalPeer, wait_s: int, subject: str, obstacle: str = "") -> str:
    """Say how long a tool has waited, and whether the model can end its turn to wait longer.

    Args:
        peer: The local peer, whose caller is the session.
        wait_s: The time for which the model asked to wait.
        subject: The awaited event, such as "the answer".
        obstacle: A clause that says why this event wakes no session, if that is so.
    """
    limit = f"This tool can wait only {MAX_WAIT_S} s, not {wait_s} s. " * (wait_s > MAX_WAIT_S)
    if obstacle := obstacle or find_own_obstacle(peer):
        return (
            f"{limit}This session will not be woken by {subject}, because {obstacle}. Call this "
            "tool again, or end your turn and tell your user to ask you later."
        )
    return f"{limit}Do not wait again. End your turn: {subject} will wake this session."
