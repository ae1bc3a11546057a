"""Describe the cluster's live sessions, for the Python API, `--json` and the terminal."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.sessions.runtime.presence import list_cluster_sessions
from peer.home.local_peer import LocalPeer
from peer.home.text import (
    JsonModel,
    format_timestamp,
    truncate,
)
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from soma_protocol.records import record


@record
class Session(JsonModel):
    """A live session of an agent program, on any machine of the cluster.

    The repository and branch of another peer's session are untrusted text.

    Attributes:
        address: `PEER/SESSION`, which can be used as the recipient of a message.
        program: The agent program, such as `claude`.
        repository: The repository's name, or None outside a repository.
        branch: The checked-out branch, or None if there is none.
        state: `busy` during a turn, `waiting` for its user at a dialog, `limited` after it has
            stopped at a usage limit, otherwise `idle`.
        stuck_since: The time at which it became `waiting` or `limited`, until it is handed off.
    """

    address: str
    program: str
    repository: str | None
    branch: str | None
    state: str
    stuck_since: str | None = None


def list_sessions(peer: LocalPeer) -> list[Session]:
    """Return the cluster's live agent sessions, as of the last heartbeats that were read."""
    return [
        Session(
            session.address,
            session.program,
            session.repository or None,
            session.branch or None,
            session.state,
            None if session.stuck_at is None else format_timestamp(session.stuck_at),
        )
        for session in list_cluster_sessions(peer)
    ]


MAX_BRANCH_CHARS = 24
MAX_SESSION_LINES = 4


def format_session_table(sessions: Sequence[Session]) -> list[str]:
    """Format a header and one row per session."""
    rows = [
        (
            session.address,
            session.program,
            f"{session.state} since {session.stuck_since[11:16]} UTC"
            if session.stuck_since
            else session.state,
            session.repository or "",
            truncate(session.branch or "", MAX_BRANCH_CHARS),
        )
        for session in sessions
    ]
    return output.format_table(("SESSION", "PROGRAM", "STATE", "REPOSITORY", "BRANCH"), rows)


def format_short_table(sessions: Sequence[Session]) -> list[str]:
    """Format a short table of the live sessions and an empty line, or nothing if there are none."""
    if not sessions:
        return []
    if len(sessions) <= MAX_SESSION_LINES:
        lines = format_session_table(sessions)
    else:
        shown = MAX_SESSION_LINES - 1
        omitted = complete_hints(f"and {len(sessions) - shown} more: `peer agent sessions`")
        lines = [*format_session_table(sessions[:shown]), omitted]
    return [*(f"  {line}" for line in lines), ""]
