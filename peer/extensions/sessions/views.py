"""Describe the sessions that are stuck, and the tasks that a session's briefing lists."""

from __future__ import annotations

import os
from collections.abc import Iterator

from peer.extensions.sessions.runtime.presence import list_cluster_sessions
from peer.extensions.sessions.runtime.registry import (
    find_successor,
    list_live_sessions,
    list_unrecorded_deaths,
)
from peer.extensions.sessions.session_hooks import SessionHooks
from peer.extensions.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from peer.extensions.tasks.lifecycle.evidence import (
    qualify_state,
)
from peer.extensions.tasks.policy.notifiers import is_own_machine
from peer.extensions.tasks.progress.assess import assess_progress
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.session_tasks import SessionTaskStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.views.results import (
    is_unmerged,
    needs_acceptance,
)
from peer.extensions.tasks.views.tasks import HIDDEN_STATES, get_displayed_state
from peer.interfaces.views.models import ActionItem, make_action_item
from peer.kernel.base.caller import UNREGISTERED
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import find_repository
from peer.kernel.extension_points import list_hooks
from soma_protocol import DAY_MS
from soma_protocol.records import replace

_STUCK_TEXTS = {
    "waiting": "is waiting for your permission or answer",
    "limited": "stopped at its usage limit",
    "dead": "ended in the middle of a turn",
}


def list_stuck_session_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each stuck session of the user.

    Only a session's own peer notifies, because a heartbeat can show a state that has passed.
    """
    home = peer.home
    stuck = (*home[AgentSessionStore].list_stuck(), *list_unrecorded_deaths(home))
    for session in {session.id: session for session in stuck}.values():
        address = f"{peer.name}/{session.name}"
        text = f"the {session.program} session {address} {_STUCK_TEXTS[session.stuck]}"
        remedy = _advise(session.stuck, peer.name, _format_continuation(peer, session))
        is_due = session.alert_at is not None and session.alert_at <= peer.clock.wall_ms()
        item = make_action_item(peer, "stuck_session", address, text, remedy, session.stuck_at or 0)
        yield item if is_due else replace(item, severity="warn")
    for other in list_cluster_sessions(peer):
        if other.stuck_at is None or other.peer == peer.name:
            continue
        if is_own_machine(peer, peer.full_address(other.peer)):
            text = f"the {other.program} session {other.address} {_STUCK_TEXTS[other.state]}"
            command = _suggest_continuation(other.name) if other.repository else ""
            remedy = _advise(other.state, other.peer, command)
            item = make_action_item(
                peer, "stuck_session", other.address, text, remedy, other.stuck_at, "warn"
            )
            yield replace(item, sender=other.peer)


def _format_continuation(peer: LocalPeer, session: AgentSession) -> str:
    """Return the command that continues a local session, or "" outside a repository."""
    if not session.repository:
        return ""
    namesake = peer.home[AgentSessionStore].find_by_name(session.name)
    if namesake is not None and namesake.id != session.id:
        command = _suggest_continuation(None)
        return command and f"{command} in {session.root}"
    return _suggest_continuation(session.name)


def _suggest_continuation(name: str | None) -> str:
    commands = (hooks.suggest_continuation(name) for hooks in list_hooks(SessionHooks))
    return next((f"`{command}`" for command in commands if command), "")


def _advise(reason: str, machine: str, command: str) -> str:
    advice = {
        "waiting": "answer in its terminal",
        "limited": "continue it once the limit resets",
        "dead": "resume it in its program",
    }[reason]
    return f"on {machine}, {advice}" + (f", or run {command}" if command else "")


def list_session_tasks(peer: LocalPeer) -> list[tuple[Task, str]]:
    """Return the tasks that the calling session holds or has submitted, each with its state.

    The directory also identifies them, because a restarted session can be briefed before it is
    registered, and a cleared one while its predecessor is still open. A task that needs nothing
    more comes last, and is dropped after a day if its outcome was shown.
    """
    store = peer.home[AgentSessionStore]
    claims = {
        task_id: session_id
        for task_id, session_id in peer.home[SessionTaskStore].list_claims().items()
        if session_id == peer.caller.session_id
        and _is_held(peer, peer.home[TaskStore].get(task_id))
    }
    # A claimed task is listed first, under the session that claimed it.
    submitter_ids = claims | peer.home[SessionTaskStore].list_submitter_ids() | claims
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
        state = "claimed by you" if task_id in claims else _describe_state(peer, task)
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


def _is_held(peer: LocalPeer, task: Task) -> bool:
    return task.state == "running" and task.assignee == peer.address


def _find_caller_root(peer: LocalPeer) -> str | None:
    if session := peer.home[AgentSessionStore].get(peer.caller.session_id or UNREGISTERED):
        return session.root
    if not (directory := peer.caller.directory):
        return None
    repository = find_repository(directory)
    return repository.root if repository else os.path.realpath(directory)
