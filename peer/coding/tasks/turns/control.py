"""Let an agent inspect, add to and cancel the tasks that it has started (TEAM-82).

Those tasks are in the database of its host, beside the owner's and those of other agents. Every
function looks only among the agent's own, so any other task is unknown. An `id` may be a prefix,
and the functions raise `NotFoundError` or `UsageError` unless exactly one task has it.

Each change is safe to repeat, so none needs the journal.
"""

from __future__ import annotations

from peer.agents.journal.replay import find_calling_turn
from peer.agents.peers import open_host
from peer.agents.turns.requests import check_may_end
from peer.agents.turns.store import TurnStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import apply_command
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.transfer.attempt_logs import read_last_lines
from peer.coding.tasks.turns.tasks import describe_result, may_read_task
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.tasks import summarize_task
from peer.home.agent_facts import load_turn_origin
from peer.home.local_peer import LocalPeer
from peer.home.validation import validate_text
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.secret_screening import refuse_secrets
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError


def list_tasks(agent: LocalPeer) -> list[TaskSummary]:
    """Return the tasks that an agent has started, newest first."""
    with open_host(agent) as host:
        return [_summarize(agent, host, task) for task in _list_own(agent, host)]


def get_task(agent: LocalPeer, id: str) -> TaskSummary:
    """Return a task, with its result or the reason for its state as `details["outcome"]`."""
    with open_host(agent) as host:
        return _summarize(agent, host, _find_own(agent, host, id))


def list_recallable_tasks(agent: LocalPeer) -> list[Task]:
    """Return those of an agent's tasks that it may read."""
    if not agent.home[TurnStore].has_history("task"):
        return []
    with open_host(agent) as host:
        return [task for task in _list_own(agent, host) if may_read_task(agent, host, task)]


def read_log(agent: LocalPeer, id: str, max_lines: int) -> list[str]:
    """Return the last lines of a task's log.

    Raises:
        HumanNeededError: A peer that the agent does not trust has worked on the task.
    """
    with open_host(agent) as host:
        task = _find_own(agent, host, id)
        if not may_read_task(agent, host, task):
            raise HumanNeededError("a peer that you do not trust has worked on it; ask your owner")
        return read_last_lines(get_task_dir(host, task.id), max_lines)


def tell_task(agent: LocalPeer, id: str, text: str) -> TaskSummary:
    """Add a note to an unfinished task, unless that is the agent's latest note already.

    Raises:
        UsageError: The task has finished, or the text is invalid.
        HumanNeededError: The task needs an approval, or a steward has halted the agent.
    """
    text = validate_text(text)
    refuse_secrets(agent, text, "the note")
    if not get_authorization(agent).may_act:
        raise HumanNeededError("a steward has halted or removed you", "end the turn")
    with open_host(agent) as host:
        with host.home.transaction():
            task = _find_changeable(agent, host, id)
            notes = host.home[TaskStore].list_notes(task)
            if task.origin.approval_reason:
                raise HumanNeededError(
                    f"the approval of task {task.id[:8]} covers only its first text",
                    "cancel it, and add a task with the whole text",
                )
            if text not in [note.text for note in notes if note.sender == agent.address][-1:]:
                _require_unfinished(task)
                apply_command(host, task, "tell", text, {"agent": agent.name}, agent.address)
        return _summarize(agent, host, _find_own(agent, host, id))


def cancel_task(agent: LocalPeer, id: str, reason: str = "") -> TaskSummary:
    """Cancel a task. The request that waits for it continues, as after any other end.

    Raises:
        UsageError: The task is done or has failed. Only the owner discards a result.
    """
    refuse_secrets(agent, reason, "the reason")
    reason = f"cancelled by {agent.name}" + (f": {validate_text(reason)}" if reason else "")
    with open_host(agent) as host:
        with host.home.transaction():
            task = _find_changeable(agent, host, id)
            if task.state != "cancelled":
                _require_unfinished(task)
                apply_command(host, task, "cancel", reason, {"agent": agent.name}, agent.address)
        return _summarize(agent, host, _find_own(agent, host, id))


def _list_own(agent: LocalPeer, host: LocalPeer) -> list[Task]:
    # The name is not enough, because a removed agent may have had it.
    turns = agent.home[TurnStore]
    tasks = host.home[TaskStore].list_by_agent(agent.name)
    if load_turn_origin(agent.home).is_confined and (turn := find_calling_turn(agent)):
        own_ids = {cause.subject for cause in turns.list_request_causes(turn.request_id)}
        tasks = [task for task in tasks if task.id in own_ids]
    return [task for task in tasks if turns.find_cause("task", task.id)]


def _find_own(agent: LocalPeer, host: LocalPeer, id: str) -> Task:
    matches = [task for task in _list_own(agent, host) if id and task.id.startswith(id.lower())]
    if not matches:
        raise NotFoundError(f"{agent.name} has started no task with the ID {id[:40]!r}")
    if len(matches) > 1:
        raise UsageError(f"several tasks begin with {id!r}", "give more of the ID")
    return matches[0]


def _find_changeable(agent: LocalPeer, host: LocalPeer, id: str) -> Task:
    """Like `_find_own`, but refuse an ended turn, and one that may not change the task."""
    turn = find_calling_turn(agent)
    task = _find_own(agent, host, id)
    if turn and (cause := agent.home[TurnStore].find_cause("task", task.id)):
        check_may_end(agent, turn, cause.request_id, f"task {task.id[:8]}")
    return task


def _require_unfinished(task: Task) -> None:
    if task.is_finished:
        raise UsageError(
            f"task {task.id[:8]} has ended as {task.state}", "add a new task for further work"
        )


def _summarize(agent: LocalPeer, host: LocalPeer, task: Task) -> TaskSummary:
    details = {"outcome": describe_result(agent, host, task)}
    if not may_read_task(agent, host, task):
        task = task._replace(result=None, question=None, reason="")
    return summarize_task(host, task, details)
