"""Track the tasks that sessions have taken, and tell a successor about the released ones (SESS-49).

`peer.tasks.dispatch.claims` changes the tasks themselves. A claim is recorded in the transaction
that takes the task, and counts only while the local peer is still that task's worker.
"""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.sessions.registry import list_live_sessions
from peer.storage.tasks.rows import Task
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.messages import ItemHead, Note, build_item

_MAX_TITLE_CHARS = 200


def record_claim(peer: LocalPeer, task: Task) -> None:
    """Record the calling session as a task's holder. Must be called inside a transaction.

    A user who takes a task replaces any session as its holder.

    Raises:
        UsageError: The caller is an agent, and another live session holds the task.
    """
    store = peer.home.agent_sessions
    session_id = peer.caller.session_id
    holder_id = store.list_claims().get(task.id)
    if task.assignee == peer.address and session_id not in (None, holder_id):
        for session in list_live_sessions(peer.home):
            if session.id == holder_id:
                raise UsageError(
                    f"the session {session.name} has taken task {task.id[:8]}; take another task"
                )
    if session_id:
        store.put_claim(task.id, session_id)
    else:
        store.delete_claim(task.id)


def list_orphaned_tasks(peer: LocalPeer) -> list[Task]:
    """Return the running tasks that are held by sessions that have ended."""
    home = peer.home
    claims = home.agent_sessions.list_claims()
    if not claims:
        return []
    live_ids = {session.id for session in list_live_sessions(home)}
    return [
        task
        for task in home.tasks.list_dispatched()
        if task.assignee == peer.address and task.id in claims and claims[task.id] not in live_ids
    ]


def record_release(peer: LocalPeer, task: Task) -> None:
    """Delete the claim on an orphaned task, and leave a note for its holder's successor.

    Must be called inside the transaction that releases the task.
    """
    store = peer.home.agent_sessions
    short_id = task.id[:8]
    outcome = f"was queued again; `peer task show {short_id}` shows its state"
    if task.is_replica:
        outcome = f"was returned to {peer.short_name(task.coordinator)}, which coordinates it"
    text = (
        f"Task {short_id} was released, because the previous session here ended without finishing "
        f"it. It {outcome}. Its text begins: {one_line(task.text, _MAX_TITLE_CHARS)}"
    )
    _post_notification(peer, store.list_claims()[task.id], text)
    store.delete_claim(task.id)


def _post_notification(peer: LocalPeer, session_id: int, text: str) -> None:
    """Store a note that waits in the inbox for a session's successor, and never leaves the home."""
    now_ms = peer.clock.wall_ms()
    salt = canonical.encode_base32(peer.entropy.random_bytes(16))
    head = ItemHead(author=peer.address, kind=Note.kind, salt=salt, at=now_ms, auto=True)
    item = build_item(head, Note(text=text))
    peer.home.received.add_direct(item, peer.address, now_ms, is_internal=True)
    peer.home.agent_sessions.index_message(item.id, head)
    peer.home.agent_sessions.reserve_message(item.id, session_id)
