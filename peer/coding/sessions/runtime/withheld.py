"""Tell the user why messages and updates did not wake a session (SESS-8).

Reasons that the user can act on appear in `peer status` for as long as a withheld message is unread
or a withheld update is unseen, and once in the agent program.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.bus.mail.wake_reasons import DESCRIPTIONS, Reason
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.sessions.storage.wakes import WakeStore
from peer.coding.tasks.storage.session_tasks import list_updates
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS, HOUR_MS

if TYPE_CHECKING:
    from peer.coding.sessions.storage.agent_sessions import AgentSession
    from peer.coding.sessions.storage.wakes import WakeDecision
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home

LIMIT_REASONS = ("hourly-limit", "daily-limit", "depth")

MAX_WAKE_DEPTH = 50  # The number of times that agents may wake each other without a user's prompt.
MIN_WAKES_PER_HOUR = 60  # The hourly limit is a fifth of the daily one, but at least this.

_ALLOW_UNATTENDED = "allow such wake-ups with `peer config set sessions.wake always`"
_RAISE_LIMIT = "raise the limits with `peer config set sessions.wakes_per_day N`"
_REMEDIES: dict[str, str] = {
    "unattended": _ALLOW_UNATTENDED,
    "unknown-mode": _ALLOW_UNATTENDED,
    "hourly-limit": _RAISE_LIMIT,
    "daily-limit": _RAISE_LIMIT,
    "depth": "check with `peer inbox` that they are not in a loop",
}


def find_obstacle(peer: LocalPeer, unattended: bool | None) -> Reason | None:
    """Return the reason why no cause may wake a session now, or None."""
    settings = peer.settings[SESSIONS]
    if settings.wake == "no":
        return "disabled"
    if not get_authorization(peer).may_act:
        return "halted"
    if unattended is not False and settings.wake != "always":
        return "unattended" if unattended else "unknown-mode"
    age_ms = peer.age_ms
    if peer.home[WakeStore].count_since(age_ms - DAY_MS) >= settings.wakes_per_day:
        return "daily-limit"
    hourly_limit = max(settings.wakes_per_day // 5, MIN_WAKES_PER_HOUR)
    if peer.home[WakeStore].count_since(age_ms - HOUR_MS) >= hourly_limit:
        return "hourly-limit"
    return None


def predict_obstacle(peer: LocalPeer, session: AgentSession) -> Reason | None:
    """Return why a trusted message would not wake a session while it is idle, or None.

    Any member can read the result in a heartbeat, so it does not reveal the permission mode.
    """
    reason = find_obstacle(peer, bool(session.unattended))
    if reason is None and session.waker_problem and not session.waker:
        return "cannot-wake"
    return "disabled" if reason == "unattended" else reason


def find_own_obstacle(peer: LocalPeer) -> str:
    """Return why a trusted message would not wake the calling session after its turn, or ""."""
    session = peer.home[AgentSessionStore].get(peer.caller.session_id or 0)
    if session is None or not session.waker:
        return DESCRIPTIONS["cannot-wake"]
    reason = find_obstacle(peer, None if session.unattended is None else bool(session.unattended))
    reason = reason or ("depth" if session.wake_depth >= MAX_WAKE_DEPTH else None)
    return DESCRIPTIONS[reason] if reason else ""


def update_wake_problems(peer: LocalPeer) -> None:
    """Open a problem for each reason that currently withholds a wake-up, and resolve the others."""
    problems = peer.home.problems
    reasons = {decision.withheld or "" for decision in _list_current_decisions(peer.home)}
    if reasons == problems.get_subjects("withheld_wake"):
        return
    now_ms = peer.clock.wall_ms()
    with peer.home.db.atomic():
        problems.resolve_all("withheld_wake", now_ms, keep=reasons)
        for reason in sorted(reasons):
            text = f"a session was not woken, because {DESCRIPTIONS[reason]}"
            remedy = f"prompt the session to continue; you can {_REMEDIES[reason]}"
            problems.open("withheld_wake", "warn", text, remedy, now_ms, reason)


def take_user_notice(peer: LocalPeer, session_id: int) -> str | None:
    """Return a text for a session's user about newly withheld wake-ups, at most once, or None."""
    reasons = {
        decision.withheld or ""
        for decision in _list_current_decisions(peer.home)
        if decision.session_id == session_id and not decision.reported
    }
    if not reasons:
        return None
    with peer.home.db.atomic():
        peer.home[WakeStore].mark_reported(session_id)
    return "\n".join(
        f"peer: this session was not woken, because {DESCRIPTIONS[reason]}; you can "
        f"{_REMEDIES[reason]}"
        for reason in sorted(reasons)
    )


def _list_current_decisions(home: Home) -> list[WakeDecision]:
    """Return the withheld causes that the user can act on and that still wait for their session."""
    decisions = [entry for entry in home[WakeStore].list_withheld() if entry.withheld in _REMEDIES]
    if not decisions:
        return []
    store = home[AgentSessionStore]
    waiting = {(message.id, message.session_id or 0) for message in store.list_unread()}
    waiting |= {(update.cause, update.session_id) for update in list_updates(home)}
    session_ids = {0, *(session.id for session in store.list_open())}
    return [
        entry
        for entry in decisions
        if (entry.cause, entry.session_id) in waiting and entry.session_id in session_ids
    ]
