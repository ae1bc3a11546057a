"""Warn an agent that another live session has recently edited the file that it is editing.

Locks cannot be exclusive over a slow folder, so nothing is ever blocked. Two files are the same if
they have the same path in working trees of the same repository. Only the home is read.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.sessions.runtime import EDIT_WINDOW_MS
from peer.extensions.sessions.runtime.presence import ClusterSession, list_cluster_sessions
from peer.extensions.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from peer.extensions.sessions.storage.presence import FileEdit, PresenceStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import find_repository, find_root_commit
from peer.kernel.base.text import format_duration, one_line
from peer.kernel.base.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.trust.governance.muting import is_muted
from peer.trust.governance.trusted_peers import is_trusted_name
from soma_protocol.records import replace

MAX_LISTED_COLLISIONS = 5
_MAX_BRANCH_CHARS = 60
_MAX_PATH_CHARS = 200
_Collision = tuple[ClusterSession, FileEdit]


def check_edits(
    peer: LocalPeer, session_id: int, conversation: str, files: Sequence[tuple[str, str]]
) -> str | None:
    """Record that an agent edits some files, and return a warning about any new collisions.

    An agent is warned about one file and one other session at most once in `EDIT_WINDOW_MS`.

    Args:
        peer: The local peer.
        session_id: The agent's session, or 0 if it has none. It is then warned, but its own edits
            are not recorded.
        conversation: Identifies the model's context. A new context is warned again.
        files: The files, each as the top directory of its working tree and its path in that tree.

    Raises:
        HomeError: The home cannot be written.
    """
    store = peer.home[PresenceStore]
    session = peer.home[AgentSessionStore].get(session_id)
    edits = _describe_edits(session, files, peer.clock.wall_ms())
    if not edits:
        return None
    # Each session records before it looks, so one of two simultaneous edits notices the other.
    with peer.home.transaction(durable=False):
        now_ms = peer.clock.wall_ms()
        store.prune(now_ms - EDIT_WINDOW_MS, now_ms)
        if session is not None:
            for root, edit in edits:
                store.add_edit(session.id, root, edit)
    collisions = _find_collisions(peer, session, [edit for _, edit in edits])
    if not collisions:
        return None
    reader = f"{session_id} {conversation}"
    with peer.home.transaction(durable=False):
        new_collisions = [
            (editor, edit)
            for editor, edit in collisions
            if store.add_warning(reader, editor.address, f"{edit.repository}/{edit.path}", now_ms)
        ]
    return _format_warning(new_collisions, now_ms) if new_collisions else None


def _describe_edits(
    session: AgentSession | None, files: Sequence[tuple[str, str]], now_ms: int
) -> list[tuple[str, FileEdit]]:
    """Return the working tree and the edit of each file that is in a repository."""
    edits = []
    for root in dict.fromkeys(root for root, _ in files):
        repository = find_repository(root)
        if repository is None or repository.root != root:
            continue
        if session is not None and session.repository and session.root == root:
            root_commit = session.root_commit
        else:
            root_commit = find_root_commit(root)
        edits += [
            (root, FileEdit(repository.name, root_commit, path, now_ms))
            for file_root, path in files
            if file_root == root
        ]
    return edits


def _find_collisions(
    peer: LocalPeer, session: AgentSession | None, edits: Sequence[FileEdit]
) -> list[_Collision]:
    """Return the other sessions' edits of the same files, newest first."""
    own_address = f"{peer.name}/{session.name}" if session else None
    edits_by_path: dict[str, list[FileEdit]] = {}
    for edit in edits:
        edits_by_path.setdefault(edit.path, []).append(edit)
    collisions = [
        (_redact_untrusted(peer, editor), other_edit)
        for editor in list_cluster_sessions(peer, edits_by_path)
        if editor.address != own_address and not is_muted(peer.home, peer.full_address(editor.peer))
        for other_edit in editor.edits
        if any(_is_same_repository(edit, other_edit) for edit in edits_by_path[other_edit.path])
    ]
    return sorted(collisions, key=lambda collision: -collision[1].edited_at)


def _redact_untrusted(peer: LocalPeer, editor: ClusterSession) -> ClusterSession:
    """Remove the text that an untrusted peer chose, because a warning arrives unrequested."""
    if is_trusted_name(peer, editor.peer):
        return editor
    return replace(editor, name="", branch="")


def _is_same_repository(first: FileEdit, second: FileEdit) -> bool:
    """Compare first commits, or names if a shallow or empty clone does not know its own."""
    if first.root_commit and second.root_commit:
        return first.root_commit == second.root_commit
    return first.repository.lower() == second.repository.lower()


def _format_warning(collisions: Sequence[_Collision], now_ms: int) -> str:
    lines = []
    for editor, edit in collisions[:MAX_LISTED_COLLISIONS]:
        age = format_duration((now_ms - edit.edited_at) / 1000)
        session = f"session {editor.address}" if editor.name else f"a session of {editor.peer}"
        line = f"{one_line(edit.path, _MAX_PATH_CHARS)}: {session}, {age} ago"
        if editor.branch and editor.repository == edit.repository:
            line += f", on branch {one_line(editor.branch, _MAX_BRANCH_CHARS)}"
        lines.append(quote_untrusted(line))
    if len(collisions) > MAX_LISTED_COLLISIONS:
        lines.append(f"and {len(collisions) - MAX_LISTED_COLLISIONS} more")
    return "\n".join(
        [
            "peer: possible edit collision. Another open session recently started to edit the same"
            f" file in this repository. {UNTRUSTED_NOTICE}",
            *lines,
            "Your edit is not blocked. If your changes may conflict with that session's, contact it"
            " with `send_message` before you continue, or tell your user.",
        ]
    )
