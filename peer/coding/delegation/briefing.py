"""Describe the tasks that a session's briefing lists."""

from __future__ import annotations

import os

from peer.coding.sessions.runtime.registry import (
    find_successor,
    list_live_sessions,
)
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.tasks.lifecycle.evidence import (
    qualify_state,
)
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.results import (
    is_unmerged,
    needs_acceptance,
)
from peer.coding.tasks.views.tasks import HIDDEN_STATES, get_displayed_state
from peer.home.caller import UNREGISTERED
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.home.text import one_line
from peer.home.untrusted import quote_untrusted
from peer.interfaces.views.sections import Entry, Section
from soma_protocol import DAY_MS

_MAX_TITLE_CHARS = 50


def describe_session_tasks(peer: LocalPeer) -> Section:
    """Return the section of a briefing with the calling session's tasks."""
    entries = []
    for task, state in _list_session_tasks(peer):
        title = one_line(task.text or task.method, _MAX_TITLE_CHARS)
        entries.append(Entry(f"{task.id[:8]} {state}", quote_untrusted(title)))
    return Section("Your tasks, as of the last sync:", entries, 0, "peer task list --all")


def _list_session_tasks(peer: LocalPeer) -> list[tuple[Task, str]]:
    """Return the tasks that the calling session has submitted, each with its state.

    The directory also identifies them, because a restarted session can be briefed before it is
    registered, and a cleared one while its predecessor is still open. A task that needs nothing
    more comes last, and is dropped after a day if its outcome was shown.
    """
    store = peer.home[AgentSessionStore]
    submitter_ids = peer.home[SessionTaskStore].list_submitter_ids()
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
    unseen_ids = {task.id for task in peer.home[SessionTaskStore].list_finished_tasks()}
    current, ended = [], []
    for task_id, session_id in submitter_ids.items():
        if session_id not in labels:
            continue
        task = peer.home[TaskStore].get(task_id)
        state = _describe_state(peer, task)
        entry = (task, qualify_state(task, state) + labels[session_id])
        if state not in HIDDEN_STATES:
            current.append(entry)
        elif task_id in unseen_ids or task.since_ms > peer.clock.wall_ms() - DAY_MS:
            ended.append(entry)
    return current + ended


def _describe_state(peer: LocalPeer, task: Task) -> str:
    if (progress := assess_progress(peer, task)).is_troubled:
        return f"{progress.state}: {progress.reason}"
    if task.is_open_handoff and task.is_finished:
        return f"{task.state}, not taken back"
    if needs_acceptance(peer, task):
        return "done, not accepted"
    return "done, not merged" if is_unmerged(task) else get_displayed_state(peer, task)[0]


def _find_caller_root(peer: LocalPeer) -> str | None:
    if session := peer.home[AgentSessionStore].get(peer.caller.session_id or UNREGISTERED):
        return session.root
    if not (directory := peer.caller.directory):
        return None
    repository = find_repository(directory)
    return repository.root if repository else os.path.realpath(directory)
