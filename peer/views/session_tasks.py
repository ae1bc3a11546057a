"""Select the tasks of which a briefing reminds a session that has lost its context."""

from __future__ import annotations

import os

from peer.core.caller import UNREGISTERED
from peer.core.local_peer import LocalPeer
from peer.sessions.registry import find_successor, list_live_sessions
from peer.sessions.repository import find_repository
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle.evidence import (
    qualify_state,
)
from peer.tasks.progress.assess import assess_progress
from peer.views.results import (
    is_unmerged,
    needs_acceptance,
)
from peer.views.tasks import HIDDEN_STATES, get_displayed_state
from soma_protocol import DAY_MS


def list_session_tasks(peer: LocalPeer) -> list[tuple[Task, str]]:
    """Return the current tasks of the calling session, each with a description of its state.

    The directory also identifies them, because a restarted session can be briefed before it is
    registered, and a cleared one while its predecessor is still open. A task that needs nothing
    more comes last, and is dropped after a day if its outcome was shown.
    """
    store = peer.home.agent_sessions
    submitter_ids = store.list_submitter_ids()
    if peer.caller.session_id is None or not submitter_ids:
        return []
    root = _find_caller_root(peer)
    live_sessions = list_live_sessions(peer.home)
    labels = {}
    for session in filter(None, map(store.get, set(submitter_ids.values()))):
        successor = find_successor(session, live_sessions)
        if successor and successor.id == peer.caller.session_id:
            labels[session.id] = ""
        elif session.root == root:
            is_open = successor and successor.id == session.id
            labels[session.id] = f", from the session {session.name}" if is_open else ""
    unseen_ids = {task.id for task in store.list_finished_tasks()}
    current, ended = [], []
    for task_id, session_id in submitter_ids.items():
        if session_id not in labels:
            continue
        task = peer.home.tasks.get(task_id)
        state: str = get_displayed_state(peer, task)[0]
        if (progress := assess_progress(peer, task)).is_troubled:
            state = f"{progress.state}: {progress.reason}"
        elif needs_acceptance(peer, task):
            state = "done, not accepted"
        elif is_unmerged(task):
            state = "done, not merged"
        entry = (task, qualify_state(task, state) + labels[session_id])
        if state not in HIDDEN_STATES:
            current.append(entry)
        elif task_id in unseen_ids or task.since_ms > peer.clock.wall_ms() - DAY_MS:
            ended.append(entry)
    return current + ended


def _find_caller_root(peer: LocalPeer) -> str | None:
    if session := peer.home.agent_sessions.get(peer.caller.session_id or UNREGISTERED):
        return session.root
    if not (directory := peer.caller.directory):
        return None
    repository = find_repository(directory)
    return repository.root if repository else os.path.realpath(directory)
