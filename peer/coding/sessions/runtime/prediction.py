"""Predict for a sender whether its message wakes one of the recipient's sessions (SESS-70)."""

from __future__ import annotations

from collections.abc import Sequence

from peer.bus.mail.wake_reasons import DESCRIPTIONS
from peer.coding.sessions.runtime.registry import SESSION_TIMEOUT_MS, list_live_sessions
from peer.coding.sessions.runtime.withheld import predict_obstacle
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from soma_protocol.records import NamedTuple


class _Session(NamedTuple):
    name: str
    program: str
    state: str
    withheld: str | None


def predict_wake(peer: LocalPeer, recipient: LocalPeer | Row, to_session: str) -> str | None:
    """Return the reason why no session would be woken, or None. See `MailHooks.predict_wake`."""
    if isinstance(recipient, LocalPeer):
        sessions = [
            _Session(each.name, each.program, each.state, predict_obstacle(recipient, each))
            for each in list_live_sessions(recipient.home)
            if recipient is not peer or each.id != peer.caller.session_id
        ]
        return _select_reason(sessions, to_session)
    sessions = [
        _Session(entry["name"], entry["program"], entry["state"], entry.get("withheld"))
        for entry in recipient["sessions"]
    ]
    if peer.clock.wall_ms() - recipient["at"] > SESSION_TIMEOUT_MS:
        return "offline"
    return _select_reason(sessions, to_session)


def _select_reason(sessions: Sequence[_Session], to_session: str) -> str | None:
    """Return a reason if none of the sessions that could get a message would be woken."""
    candidates = [session for session in sessions if to_session in (session.name, session.program)]
    if not candidates and to_session not in PROGRAM_NAMES:
        candidates = list(sessions)
    for session in candidates:
        # The end of a running turn needs no wake-up mechanism.
        is_continued = session.withheld == "cannot-wake" and session.state in ("busy", "waiting")
        if is_continued or session.withheld not in DESCRIPTIONS:
            return None
    return candidates[0].withheld if candidates else "no-session"
