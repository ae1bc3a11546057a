"""Track the tasks that sessions have taken, and tell a successor about the released ones (SESS-49).

`peer.tasks.claims` changes the tasks themselves. A claim is recorded in the transaction that takes
the task, and counts only while the local peer is still that task's assignee.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from peer.core.context import Context
from peer.sessions.registry import find_successor, list_live_sessions
from peer.sessions.repository import find_repository
from peer.storage import Home
from peer.storage.agent_sessions import TaskClaim
from peer.storage.tasks import Task
from soma_protocol.errors import UsageError


def record_claim(peer: Context, task: Task) -> None:
    """Record the calling session as a task's holder. Must be called inside a transaction.

    A user who takes a task replaces any session as its holder.

    Raises:
        UsageError: The caller is an agent, and another live session holds the task.
    """
    store = peer.home.agent_sessions
    session_id = peer.caller.session_id
    if session_id is not None and task.assignee == peer.address:
        holder_ids = [claim.session_id for claim in store.list_claims() if claim.task_id == task.id]
        for session in list_live_sessions(peer.home):
            if session.id in holder_ids and session.id != session_id:
                raise UsageError(
                    f"the session {session.name} has taken task {task.id[:8]}; take another task"
                )
    if session_id:
        store.put_claim(TaskClaim(task.id, session_id, is_released=0))
    else:
        store.delete_claim(task.id)


def list_orphaned_claims(peer: Context) -> list[tuple[TaskClaim, Task]]:
    """Return the running tasks that are held by sessions that have ended, with their claims."""
    held = [
        (claim, task)
        for claim, task in _list_claimed_tasks(peer.home)
        if not claim.is_released and (task.state, task.assignee) == ("running", peer.address)
    ]
    live_ids = {session.id for session in list_live_sessions(peer.home)} if held else set()
    return [(claim, task) for claim, task in held if claim.session_id not in live_ids]


def list_released_tasks(peer: Context) -> list[Task]:
    """Return the tasks that the caller's predecessors left unfinished, unless it has been told."""
    return [
        task
        for claim, task in _list_claimed_tasks(peer.home)
        if claim.is_released and _is_told_to_caller(peer, claim)
    ]


def _list_claimed_tasks(home: Home) -> list[tuple[TaskClaim, Task]]:
    return [
        (claim, home.tasks.get(claim.task_id))
        for claim in home.agent_sessions.list_claims()
        if home.tasks.exists(claim.task_id)
    ]


def _is_told_to_caller(peer: Context, claim: TaskClaim) -> bool:
    if peer.caller.session_id:
        return is_continued_by_caller(peer, claim.session_id)
    # A session can be briefed before it is registered. Only its directory is known then.
    holder = peer.home.agent_sessions.get(claim.session_id)
    directory = peer.caller.directory
    if holder is None or directory is None:
        return False
    repository = find_repository(directory)
    return holder.root == (repository.root if repository else os.path.realpath(directory))


def is_continued_by_caller(peer: Context, session_id: int) -> bool:
    """Return whether the calling session is the given session, or its successor."""
    session = peer.home.agent_sessions.get(session_id)
    successor = find_successor(session, list_live_sessions(peer.home)) if session else None
    return successor is not None and successor.id == peer.caller.session_id


def mark_releases_seen(peer: Context, task_ids: Iterable[str]) -> None:
    """Record that the calling session, if there is one, was told that tasks were released."""
    for task_id in task_ids if peer.caller.session_id else ():
        with peer.home.db.atomic():
            if any(task.id == task_id for task in list_released_tasks(peer)):
                peer.home.agent_sessions.delete_claim(task_id)


def describe_released_task(task: Task) -> str:
    """Describe what has happened to a released task, as a phrase without untrusted text."""
    if task.options.coordinator:
        return "was returned to the peer that submitted it"
    if task.state == "open":
        return "is open again; take it if you will continue the work"
    return f"was queued again, and its state is now {task.state}"
