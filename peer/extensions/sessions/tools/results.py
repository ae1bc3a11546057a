"""The `read_result` tool, which waits for the answer to a message or for the end of a task.

The tool is pre-approved, so it shows only the session's own messages, and the tasks that
`TaskAccess` allows. Waiting
consumes nothing. An answer is marked as read, or an outcome as seen, by the step that formats it,
and then does not wake the session (SESS-47).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.extensions.sessions.tools.mail_tools import (
    MAX_PART_CHARS,
    PREVIEW_CHARS,
    format_halts,
    format_message_part,
    format_outcome,
    format_sync_warning,
)
from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.tools.task_access import TaskAccess
from peer.extensions.tasks.wire.tasks import SETTLED_STATES
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.mcp.runner import MAX_ITEMS, ToolRunner
from peer.kernel.base.untrusted import UNTRUSTED_NOTICE
from peer.kernel.mail.message import Message
from peer.kernel.storage.mail.messages import StoredMessage
from peer.trust.stewards.verify import list_signed_halts
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.page import ALL


class ResultReader:
    """The `read_result` tool of one session."""

    def __init__(self, runner: ToolRunner, access: TaskAccess) -> None:
        self._runner = runner
        self._access = access

    async def read_result(self, id: str, wait_s: int = 45, start: int = 0) -> str:
        """Wait for the answer to your message, or for a task's result. Repeat if time runs out."""
        warning: str | None = None

        def is_ready(peer: Peer) -> bool:
            nonlocal warning
            target = self._resolve_id(peer, id)
            if isinstance(target, str):
                peer.inbox()  # Receives halts.
                Tasks(peer).sync_tasks()
                warning = peer.warning
                has_result = _has_ended(peer, target)
            else:
                has_result = bool(_select_answers(peer, target, peer.inbox()))
            return has_result or bool(list_signed_halts(peer.local))

        def format_result(peer: Peer) -> Iterator[str]:
            target = self._resolve_id(peer, id)
            yield from format_halts(peer)
            if isinstance(target, str):
                yield from format_sync_warning(warning)
                yield UNTRUSTED_NOTICE
                yield from format_outcome(peer, target, max(start, 0), MAX_PART_CHARS)
            else:
                yield from _format_answers(peer, target)

        await self._runner.wait_until(is_ready, wait_s)
        return await self._runner.run_handler(format_result)

    def _resolve_id(self, peer: Peer, prefix: str) -> str | StoredMessage:
        """Return the full ID of a readable task, or else the sent message, with an ID prefix."""
        with suppress(NotFoundError):
            task = self._access.get_task(peer.local, prefix)
            # The turns of a handoff reveal as much as a log.
            return self._access.get_task(peer.local, task.id, with_code=task.origin.is_handoff).id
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
    """Return whether a task is settled, and no command that changes this is on its way."""
    task = peer.home[TaskStore].get(task_id)
    if task.origin.taken_back and not task.is_open_handoff:
        return True
    return task.state in SETTLED_STATES and task.pending_action in (None, "tell", "merged")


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
            f"No new answer to {sent.id[:ID_CHARS]}. A later one will appear in read_inbox; "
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
