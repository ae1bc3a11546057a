"""The `read_result` tool, which waits for the answer to a message.

The tool is pre-approved, so it shows only the session's own messages. Waiting consumes nothing. An
answer is marked as read by the step that formats it, and then does not wake the session (SESS-47).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from peer.bus.mail.message import Message
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.sessions.tools.mail_tools import (
    MAX_PART_CHARS,
    PREVIEW_CHARS,
    describe_timeout,
    format_halts,
    format_message_part,
)
from peer.home.storage.mail.messages import StoredMessage
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.mcp.runner import MAX_ITEMS, ToolRunner
from peer.membership.stewards.verify import list_signed_halts
from peer.trust.policy import Action, allows
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.page import ALL


class ResultReader:
    """The `read_result` tool of one session. A subclass can accept other IDs than of messages."""

    def __init__(self, runner: ToolRunner) -> None:
        self._runner = runner

    async def read_result(self, id: str, wait_s: int = 45, start: int = 0) -> str:
        """Wait up to 45 s for the answer to your message, or for a task's result."""

        def format_lines(peer: Peer) -> Iterator[str]:
            yield from format_halts(peer)
            yield from self.format_result(peer, id, max(start, 0))
            if not is_met:
                yield describe_timeout(peer.local, wait_s, *self.describe_awaited(peer, id))

        is_met = await self._runner.wait_until(
            lambda peer: self.has_result(peer, id) or bool(list_signed_halts(peer.local)), wait_s
        )
        return await self._runner.run_handler(format_lines)

    def describe_awaited(self, peer: Peer, prefix: str) -> tuple[str, str]:
        """Return the name of the result for an ID prefix, and why it wakes no session, or ""."""
        sent = _get_sent_message(peer, prefix)
        if peer.home[AgentSessionStore].get_sender_id(sent.id) != peer.caller.session_id:
            return "the answer", "it did not send the message"
        is_trusted = sent.audience == ALL or allows(peer.local, Action.WAKE, sent.audience)
        return "the answer", "" if is_trusted else "the recipient is not a trusted peer"

    def has_result(self, peer: Peer, prefix: str) -> bool:
        """Receive new mail, and return whether there is a result for an ID prefix."""
        answers = _select_answers(peer, _get_sent_message(peer, prefix), peer.inbox())
        return not all(peer.home.messages.get(answer.id).is_match for answer in answers)

    def format_result(self, peer: Peer, prefix: str, start: int) -> Iterable[str]:
        """Return the lines of a result. A subclass may skip the first `start` characters."""
        return _format_answers(peer, _get_sent_message(peer, prefix))


def _get_sent_message(peer: Peer, prefix: str) -> StoredMessage:
    try:
        message = peer.home.messages.get(prefix)
    except NotFoundError as error:
        raise NotFoundError(
            f"no task or message has the ID {prefix[:40]!r}; use one that add_task or "
            "send_message returned"
        ) from error
    if message.author != peer.address:
        raise UsageError(f"you did not send {message.id[:ID_CHARS]}; use read_message")
    return message


def _select_answers(peer: Peer, sent: StoredMessage, unread: list[Message]) -> list[Message]:
    """Return the replies to a sent message, and the later direct messages from its recipient.

    The latter count because agents also answer, or ask back, with a new message.
    """
    to_session = peer.message(sent.id).details.get("to_session")

    def is_from_recipient(message: Message) -> bool:
        if (
            message.re
            or message.auto
            or to_session not in (None, *map(message.details.get, ("from_session", "agent")))
        ):
            return False
        stored = peer.home.messages.get(message.id)
        is_direct = stored.author == sent.audience and stored.audience != ALL
        return is_direct and stored.row_id > sent.row_id

    return [message for message in unread if message.re == sent.id or is_from_recipient(message)]


def _format_answers(peer: Peer, sent: StoredMessage) -> Iterator[str]:
    """Yield the unread answers to a sent message, and mark those shown in full as read."""
    answers = _select_answers(peer, sent, peer.inbox(offline=True))[:MAX_ITEMS]
    if not answers:
        yield (
            f"No new answer to {sent.id[:ID_CHARS]}. "
            f"`peer message trace {sent.id[:ID_CHARS]}` shows how far the message got"
        )
        if not_woken := peer.trace(sent.id, check_share=True).not_woken:
            yield not_woken.describe()
        return
    max_chars = max(MAX_PART_CHARS // len(answers), PREVIEW_CHARS)
    yield UNTRUSTED_NOTICE
    for answer in answers:
        yield from format_message_part(answer, 0, max_chars)
    peer.mark_read(answer for answer in answers if len(answer.text) <= max_chars)
