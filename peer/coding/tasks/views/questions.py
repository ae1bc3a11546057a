"""Action items for the tasks that wait for the user's answer."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from peer.coding.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.action_kinds import get_task_id
from peer.coding.tasks.workspace.hints import prepend_hints
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.interfaces.views.action_items import redact_untrusted
from peer.interfaces.views.models import make_action_item
from peer.interfaces.views.questions import MAX_QUOTE_CHARS, describe_question
from soma_protocol.records import replace


def is_awaiting_user(task: Task) -> bool:
    """Return whether a task that has stopped is the local user's, who has not acted on it yet."""
    actions = {command.action for command in task.pending_commands}
    return task.is_own and actions <= {"tell"}


def list_task_questions(
    peer: LocalPeer, select: Callable[[Task], bool] = is_awaiting_user
) -> Iterator[ActionItem]:
    """Yield an item for each task that is waiting for an answer, oldest task first."""
    for task in reversed(peer.home[TaskStore].list_by_state(("needs_input",))):
        if is_paused_by_baseline(task) or not select(task):
            continue
        short_id = task.id[:8]
        text = describe_question(f"task {short_id}", task.question or "")
        remedy = (
            f"read it with `peer task show {short_id}`, then run `peer task answer {short_id} TEXT`"
        )
        if task.is_stopped_short:
            text = _describe_stop(task)
            remedy += f", or {describe_early_acceptance(task)}"
        remedy = prepend_hints(peer, task, remedy)
        yield make_action_item(peer, "task_question", short_id, text, remedy, task.since_ms)


def describe_early_acceptance(task: Task) -> str:
    """Return the command that accepts an unfinished task, and its effect."""
    effect = "take it as it is"
    if task.result_metadata.unfinished == "stray_work":
        effect = "go on without that work"
    elif not (task.result_metadata.changed or task.code.landed):
        effect = "close it without a change"
    return f"{effect} with `peer task accept {task.id[:8]}`"


def _describe_stop(task: Task) -> str:
    message = task.question or ""
    if task.result_metadata.unfinished in ("no_change", "question"):
        # The worker's heading would push the agent's words out of a one-line view.
        message = message.partition("\n\n")[2] or message
    return f'task {task.id[:8]} stopped: "{one_line(message, MAX_QUOTE_CHARS)}"'


def restrict_to_caller(peer: LocalPeer, item: ActionItem) -> ActionItem:
    """Remove an untrusted submitter's words for an agent, and a task's question for a session."""
    store = peer.home[TaskStore]
    if peer.caller.is_agent and (task_id := get_task_id(item)) and store.exists(task_id):
        item = redact_untrusted(peer, item, peer.short_name(store.get(task_id).submitter))
    if item.kind == "task_question" and peer.caller.session_id is not None:
        asker = f"task {item.subject}" if item.subject else item.sender
        return replace(item, text=f"{asker} has a question for the user")
    return item
