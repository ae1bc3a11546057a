"""Describe an agent's own tasks to it, without the words of peers that it does not trust."""

from __future__ import annotations

from peer.agents.peers import open_host
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.turns.task_records import list_own_tasks
from peer.coding.tasks.turns.tasks import describe_result, may_read_task
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.tasks import summarize_task
from peer.home.local_peer import LocalPeer


def list_agents_tasks(agent: LocalPeer) -> list[TaskSummary]:
    """Return the tasks that an agent has started, newest first."""
    with open_host(agent) as host:
        return [summarize_for_agent(agent, host, task) for task in list_own_tasks(agent, host)]


def summarize_for_agent(agent: LocalPeer, host: LocalPeer, task: Task) -> TaskSummary:
    """Return a task, with its result or the reason for its state as `details["outcome"]`."""
    details = {"outcome": describe_result(agent, host, task)}
    if not may_read_task(agent, host, task):
        task = task._replace(result=None, question=None, reason="")
    return summarize_task(host, task, details)
