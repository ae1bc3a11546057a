"""Apply an order to a task in this machine's queue, for any caller.

The caller is the user or a coding session, here or on another machine of the user, or else the
agent that has started the task (TEAM-82). An agent's changes are safe to repeat, so they need no
journal.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.agents.peers import open_host
from peer.coding.code.results import refresh_results
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import commands, drafts
from peer.coding.tasks.turns.task_records import get_own_task
from peer.coding.tasks.turns.tasks import describe_cancellation, retry_own_task
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.agent_facts import is_agent_home
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.home.validation import validate_text
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.secret_screening import refuse_secrets
from peer.trust.policy import show
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Control, ControlResult

CHANGES = {
    "cancel": "is cancelled",
    "retry": "is queued again",
    "tell": "gets your note",
    "answer": "continues with your answer",
    "reject": "was returned to its agent for more work",
}
_OPTIONS = {"chat_message": str, "budget": int, "baseline": bool}


def apply_order(
    peer: LocalPeer, id: str, order: Control, in_transaction: Callable[[], None] = lambda: None
) -> Task:
    """Apply an order, or pass it on to the task's coordinator, and return the task.

    Args:
        peer: The user's peer, or an agent.
        id: The task's ID, or for the user a prefix of it.
        order: One of `CHANGES`. Its `options` are the `data` of `commands.submit_command`.
        in_transaction: Called in the transaction that makes the change.

    Raises:
        UsageError: The order does not apply to the task, or is about an earlier attempt.
        HumanNeededError: The caller may not give it.
    """
    if is_agent_home(peer.home):
        return _apply_agents_order(peer, id, order)
    store, action, options = peer.home[TaskStore], order.action, order.options or {}
    data = {name: options[name] for name in _OPTIONS if type(options.get(name)) is _OPTIONS[name]}
    if action not in CHANGES:
        raise UsageError(f"a task cannot {action}")
    if "budget" in data:
        require_user(peer.caller, "change a budget")
    if action in ("cancel", "reject") and store.get(id).code.landed:
        refresh_results(peer)  # The user may have merged the task by hand.

    def begin() -> None:
        _check_order(store.get(id), order)
        in_transaction()

    task = store.get(id)
    if action == "reject" and task.method == PLAN:
        drafts.reject_draft(peer, id, order.text, begin)
    else:
        with peer.home.transaction():
            begin()
            commands.stage_command(peer, task, action, order.text, data)
        assign.sync_tasks(peer, [task])
    return store.get(task.id)


def _check_order(task: Task, order: Control) -> None:
    """Raise `UsageError` if an order comes too late, or a chat would discard a result."""
    if order.attempt not in (None, task.attempt):
        raise UsageError(
            f"`{order.action}` was meant for an earlier attempt of task {task.id[:8]}",
            f"see `peer task show {task.id[:8]}`",
        )
    if (
        order.action == "cancel"
        and task.state == "done"
        and "chat_message" in (order.options or {})
    ):
        raise UsageError("that task is done; merge or cancel it in a terminal")


def confirm_order(peer: LocalPeer, id: str, action: str) -> ControlResult | None:
    """Return the outcome of an applied order, or None until the coordinator has confirmed it."""
    if not is_agent_home(peer.home):
        task = peer.home[TaskStore].get(id)
        if task.pending_commands:
            return None
        problems = peer.home.problems.list_open("denied_command") if task.is_replica else ()
        for denial in (show(peer, each.text) for each in problems if each.subject == id[:8]):
            return ControlResult(is_applied=False, text=one_line(denial, limits.line_chars_max))
    return ControlResult(is_applied=True, text=f"task {id[:8]} {CHANGES[action]}")


def _apply_agents_order(agent: LocalPeer, id: str, order: Control) -> Task:
    """Steer, answer, cancel or retry a task. Only the owner decides about a result."""
    action = order.action
    if action == "retry":
        return retry_own_task(agent, id)
    if action not in ("tell", "answer", "cancel"):
        raise HumanNeededError(f"only your owner can {action} a task", "add a new task instead")
    refuse_secrets(agent, order.text, "the text")
    text = validate_text(order.text) if order.text or action != "cancel" else ""
    if action == "cancel":
        text = describe_cancellation(agent) + (f": {text}" if text else "")
    elif not get_authorization(agent).may_act:
        raise HumanNeededError("a steward has halted or removed you", "end the turn")
    with open_host(agent) as host:
        with host.home.transaction():
            task = get_own_task(agent, host, id)
            if action != "cancel" and task.origin.approval_reason:
                raise HumanNeededError(
                    f"the approval of task {task.id[:8]} covers only its first text",
                    "cancel it, and add a task with the whole text",
                )
            notes = host.home[TaskStore].list_notes(task)
            latest = [note.text for note in notes if note.sender == agent.address][-1:]
            is_repeated = text in latest and (action == "tell" or task.state != "needs_input")
            if task.state == "cancelled" if action == "cancel" else is_repeated:
                return task
            if task.is_finished:
                raise UsageError(
                    f"task {task.id[:8]} has ended as {task.state}",
                    "retry it, or add a new task",
                )
            commands.apply_command(host, task, action, text, {"agent": agent.name}, agent.address)
        return host.home[TaskStore].get(task.id)
