"""Decide which repository and which tasks the tools of a session may use (SESS-45, SESS-46).

Reading a task and sending a message are both pre-approved, so a model can be talked into passing on
whatever it may read. A session always reads the tasks that it submitted. The owner's other tasks
are readable only in a turn that the user started, and their code and logs only if the repository is
one that the session can read anyway. Other peers' tasks are never readable.
"""

from __future__ import annotations

import os
from pathlib import Path

from peer.coding.sessions.runtime.registry import (
    find_successor,
    get_calling_session,
    is_woken,
    list_live_sessions,
)
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.coding.tasks.storage.store import TaskStore
from peer.home.caller import UNREGISTERED
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.interfaces.formatting.output import ID_CHARS
from soma_protocol.errors import HumanNeededError, UsageError

NO_REPOSITORY = "none"


class TaskAccess:
    """The reach of one session's tools.

    Attributes:
        added_ids: The tasks that these tools have submitted. The home records them only for a
            registered session.
    """

    def __init__(self) -> None:
        self._start_repository = repository = find_repository(os.curdir)
        self._start_root = repository.root if repository else os.path.realpath(os.curdir)
        self.added_ids: set[str] = set()

    def may_read(self, peer: LocalPeer, task: Task) -> bool:
        """Return whether the session may see a task's text, state and result now."""
        return task.is_own and (not is_woken(peer) or self._has_submitted(peer, task))

    def may_read_code(self, peer: LocalPeer, task: Task) -> bool:
        """Return whether the session may also see a task's diff and log, and build on it."""
        if not self.may_read(peer, task):
            return False
        queue = peer.home[MergeQueueStore].find(task.code.queue)
        if queue is None or self._has_submitted(peer, task):
            return True
        return Path(os.path.realpath(queue.path)).is_relative_to(self._get_root(peer))

    def get_task(self, peer: LocalPeer, prefix: str, *, with_code: bool = False) -> Task:
        """Return the task with an ID prefix, if `may_read` or `may_read_code` allows it.

        Raises:
            NotFoundError: No task's ID starts with the prefix.
            UsageError: The prefix is empty or ambiguous.
            HumanNeededError: The task is out of the session's reach.
        """
        if not prefix:
            raise UsageError("`id` is missing; read_tasks with the view list shows the IDs")
        task = peer.home[TaskStore].get(prefix.lower())
        if task.is_foreign:
            problem = "belongs to another peer"
        elif not self.may_read(peer, task):
            problem = "is not this session's, and your user did not start this turn"
        elif with_code and not self.may_read_code(peer, task):
            problem = "works in a repository outside this session's directory"
        else:
            return task
        short_id = task.id[:ID_CHARS]
        raise HumanNeededError(
            f"task {short_id} {problem}; your user can see it with `peer task show {short_id}`"
        )

    def resolve_repository(self, peer: LocalPeer, path: str = os.curdir) -> str:
        """Return the top directory of the session's repository, given a path that names it.

        Raises:
            UsageError: The path names something else, or tasks cannot run in that repository.
        """
        session = get_calling_session(peer)
        root = self._get_root(peer)
        remedy = "your user can choose a repository with `peer do --repo DIR TEXT`"
        if not (session.repository if session else self._start_repository):
            raise UsageError(f"this session did not start in a git repository; {remedy}")
        if Path.home().resolve().is_relative_to(root):
            raise UsageError(f"the repository {root} contains the home directory; {remedy}")
        if "\0" in path or os.path.realpath(os.path.join(root, os.path.expanduser(path))) != root:
            raise UsageError(f'repo must be "." ({root}) or "{NO_REPOSITORY}"; {remedy}')
        return UserRepository(root).path

    def _get_root(self, peer: LocalPeer) -> str:
        session = get_calling_session(peer)
        return session.root if session else self._start_root

    def _has_submitted(self, peer: LocalPeer, task: Task) -> bool:
        """Return whether this session or its predecessor submitted a task."""
        if task.id in self.added_ids:
            return True
        sessions = peer.home[AgentSessionStore]
        submitter = sessions.get(
            peer.home[SessionTaskStore].get_submitter_id(task.id) or UNREGISTERED
        )
        successor = find_successor(submitter, list_live_sessions(peer.home)) if submitter else None
        return successor is not None and successor.id == peer.caller.session_id
