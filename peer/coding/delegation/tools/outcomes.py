"""Show the outcomes of tasks in a session's tools `read_inbox` and `read_result`.

Both tools are pre-approved, so they show only the tasks that `TaskAccess` allows. An outcome is
marked as seen by the step that formats it, and then does not wake the session (SESS-47).
`read_inbox` shows it once, and `read_result` as often as it is asked to.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from peer.coding.delegation.tools.task_access import TaskAccess
from peer.coding.handoff.returned_turns import format_returned_turns
from peer.coding.sessions.tools.mail_tools import MAX_PART_CHARS, PREVIEW_CHARS, InboxReader
from peer.coding.sessions.tools.results import ResultReader
from peer.coding.tasks.formatting.tasks import format_task_outcome
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.storage.session_tasks import SessionTaskStore, list_updates, mark_tasks_seen
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import sync_tasks
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.caller import UNREGISTERED
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.mcp.toolbox import Toolbox
from soma_protocol.errors import NotFoundError


def add_tools(toolbox: Toolbox) -> None:
    """Add the tools that read a session's messages and the outcomes of its tasks."""
    inbox = InboxReader(toolbox.runner, _format_updates)
    toolbox.add(inbox.read_inbox, TaskResultReader(toolbox).read_result)


def _format_outcome(peer: Peer, task_id: str, start: int, max_chars: int) -> list[str]:
    """Format a task's outcome or a handoff's returned turns, and mark its end as seen, if any."""
    task = get_task(peer.local, task_id)
    turns = None
    if task.handoff == "taken_back":
        stored = peer.home[TaskStore].get(task.id)
        turns = format_returned_turns(peer.local, stored, start, MAX_PART_CHARS)
    lines = turns or format_task_outcome(task, start, max_chars)
    if turns or task.state in SETTLED_STATES:
        mark_tasks_seen(peer.local, peer.caller.session_id or UNREGISTERED, [task_id])
    return lines


def _format_updates(peer: Peer, limit: int) -> Iterator[str]:
    """Yield the session's finished tasks with their outcomes, and mark them as seen."""
    finished = list_updates(peer.home, peer.caller.session_id or UNREGISTERED)
    for entry in finished[:limit]:
        yield from _format_outcome(peer, entry.id, 0, PREVIEW_CHARS)
    if len(finished) > limit:
        yield f"{len(finished) - limit} more tasks have finished: call read_inbox again"


class TaskResultReader(ResultReader):
    """The `read_result` tool, which also waits for the end of a task."""

    def __init__(self, toolbox: Toolbox) -> None:
        super().__init__(toolbox.runner)
        self._access = toolbox[TaskAccess]
        self._warning: str | None = None

    def has_result(self, peer: Peer, prefix: str) -> bool:
        """Fetch the news, and return whether a task has ended or a message has an answer."""
        task_id = self._find_task_id(peer, prefix)
        if task_id is None:
            return super().has_result(peer, prefix)
        peer.inbox()  # Receives halts.
        self._warning = sync_tasks(peer.local)
        return _has_ended(peer, task_id)

    def format_result(self, peer: Peer, prefix: str, start: int) -> Iterable[str]:
        """Return the outcome of a task, or the answers to a message."""
        task_id = self._find_task_id(peer, prefix)
        if task_id is None:
            return super().format_result(peer, prefix, start)
        outcome = _format_outcome(peer, task_id, start, MAX_PART_CHARS)
        return [*format_sync_warning(self._warning), UNTRUSTED_NOTICE, *outcome]

    def describe_awaited(self, peer: Peer, prefix: str) -> tuple[str, str]:
        """Describe a task's result, which wakes only the session that submitted the task."""
        task_id = self._find_task_id(peer, prefix)
        if task_id is None:
            return super().describe_awaited(peer, prefix)
        is_own = peer.home[SessionTaskStore].get_submitter_id(task_id) == peer.caller.session_id
        return (
            "the result",
            "" if is_own or not peer.caller.session_id else "it did not submit the task",
        )

    def _find_task_id(self, peer: Peer, prefix: str) -> str | None:
        """Return the full ID of a readable task, or None if no task has the ID prefix."""
        with suppress(NotFoundError):
            task = self._access.get_task(peer.local, prefix)
            # The turns of a handoff reveal as much as a log.
            return self._access.get_task(peer.local, task.id, with_code=task.origin.is_handoff).id
        return None


def _has_ended(peer: Peer, task_id: str) -> bool:
    """Return whether a task is settled, and no command that changes this is on its way."""
    task = peer.home[TaskStore].get(task_id)
    if task.origin.taken_back and not task.is_open_handoff:
        return True
    return task.state in SETTLED_STATES and task.pending_action in (None, "tell", "merged")


def format_sync_warning(warning: str | None) -> Iterator[str]:
    """Yield the warning of `sync_tasks`, quoted because it can name files of any member."""
    if warning:
        yield "Tell your user that this may be out of date:"
        yield from format_quoted_text(warning)
