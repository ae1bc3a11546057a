"""The `read_result` tool, which waits for the answer to a message or for the end of a task.

The tool is pre-approved, so it shows only the session's own messages and tasks (SESS-46). Waiting
consumes nothing. An answer is marked as read, or an outcome as seen, by the step that formats it,
and then does not wake the session (SESS-47).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.api.peer import Peer
from peer.core.caller import Caller
from peer.core.untrusted import UNTRUSTED_NOTICE
from peer.formatting.output import ID_CHARS
from peer.integrations.mcp.mail_tools import (
    MAX_PART_CHARS,
    PREVIEW_CHARS,
    format_halts,
    format_message_part,
    format_outcome,
)
from peer.integrations.mcp.runner import MAX_ITEMS, ToolRunner
from peer.integrations.mcp.team_tools import TaskSubmitter
from peer.mail.message import Message
from peer.stewards.verify import list_signed_halts
from peer.storage.mail.messages import StoredMessage
from soma_protocol.errors import NotFoundError, ShareError, UsageError
from soma_protocol.page import ALL
from soma_protocol.tasks import SETTLED_STATES


class ResultReader:
    """The `read_result` tool of one session."""

    def __init__(self, runner: ToolRunner, submitter: TaskSubmitter) -> None:
        self._runner = runner
        self._submitter = submitter

    async def read_result(self, id: str, wait_s: int = 45, start: int = 0) -> str:
        """Wait for and show new answers to a message that you sent, or the outcome of your task.

        id: from send_message or add_task. wait_s: at most 45; 0 only looks. If the time runs out,
        call it again or do something else. start: an offset into a long outcome.
        """

        def is_ready(peer: Peer) -> bool:
            target = self._resolve_id(peer, id)
            if isinstance(target, str):
                _receive_task_updates(peer, target)
                has_result = _has_ended(peer, target)
            else:
                has_result = bool(_select_answers(peer, target, peer.inbox()))
            return has_result or bool(list_signed_halts(peer.local))

        def format_result(peer: Peer) -> Iterator[str]:
            target = self._resolve_id(peer, id)
            yield from format_halts(peer)
            if isinstance(target, str):
                yield UNTRUSTED_NOTICE
                yield from format_outcome(peer, target, max(start, 0), MAX_PART_CHARS)
            else:
                yield from _format_answers(peer, target)

        await self._runner.wait_until(is_ready, wait_s)
        return await self._runner.run_handler(format_result)

    def _resolve_id(self, peer: Peer, prefix: str) -> str | StoredMessage:
        """Return the full ID of the session's task, or else the sent message, with an ID prefix."""
        with suppress(NotFoundError):
            return self._submitter.resolve_own_task(peer, prefix)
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


def _has_ended(peer: Peer, task_id: str) -> bool:
    return peer.home.tasks.get(task_id).state in SETTLED_STATES


def _receive_task_updates(peer: Peer, task_id: str) -> None:
    """Receive halts and the updates of a remote task, even if nothing else runs ticks."""
    if _has_ended(peer, task_id):
        return
    peer.inbox()
    is_remote = peer.home.tasks.get(task_id).coordinator or peer.home.tasks.list_dispatched()
    if is_remote and peer.home.received.count_ready_items():
        peer.caller = Caller()  # Items that a tick sends are not the session's.
        with suppress(ShareError):  # The shared folder may return before the wait is over.
            peer.tick()


def _select_answers(peer: Peer, sent: StoredMessage, unread: list[Message]) -> list[Message]:
    """Return the replies to a sent message, and the later direct messages from its recipient.

    The latter count because agents also answer, or ask back, with a new message.
    """
    to_session = peer.message(sent.id).details.get("to_session")

    def is_from_recipient(message: Message) -> bool:
        if (
            message.re
            or message.auto
            or to_session not in (None, message.details.get("from_session"))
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
            f"No new answer to {sent.id[:ID_CHARS]}. A later one will appear in read_inbox; "
            f"`peer message trace {sent.id[:ID_CHARS]}` shows how far the message got"
        )
        return
    max_chars = max(MAX_PART_CHARS // len(answers), PREVIEW_CHARS)
    yield UNTRUSTED_NOTICE
    for answer in answers:
        yield from format_message_part(answer, 0, max_chars)
    peer.mark_read(answer for answer in answers if len(answer.text) <= max_chars)
