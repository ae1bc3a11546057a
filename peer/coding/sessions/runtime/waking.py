"""Decide whether unread messages and updates start or continue a turn (SESS-7, SESS-8, SESS-9).

The runtime of a session goes through these steps:

1. `claim_wake` applies the policy and records a pending wake-up for all current causes.
2. The runtime hands the wake-up's notice to the agent program. It quotes the short causes.
3. `confirm_wakes` records that a turn began, or `fail_wake` frees the causes for another attempt.
4. The quoted causes count as shown once the notice has evidently arrived: `receive_notice` finds
   them in a prompt, or the turn that it extended goes on.

A cause is a direct message from a trusted peer, or an `Update` about work that the session has
started. Each wakes a session at most once. Messages that are sent in the resulting turn are one
level deeper than its deepest cause, which ends every loop between agents.

A cause that exceeds a limit waits for the user's next prompt. A cause that is withheld for any
other reason is considered again, because a halt, a setting or a squad can change.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from peer.bus.health.resolution import is_ended_alert
from peer.bus.mail.wake_reasons import Reason
from peer.coding.sessions.runtime.inbox import (
    is_for_calling_agent,
    list_assigned_messages,
    mark_shown,
)
from peer.coding.sessions.runtime.notices import ID_CHARS, build_notice
from peer.coding.sessions.runtime.routing import route_messages
from peer.coding.sessions.runtime.withheld import (
    LIMIT_REASONS,
    MAX_WAKE_DEPTH,
    find_obstacle,
    update_wake_problems,
)
from peer.coding.sessions.storage import wakes
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore, RoutedMessage
from peer.coding.sessions.storage.wakes import WakeStore
from peer.coding.tasks.storage.session_tasks import SessionTaskStore, list_updates
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import UNREGISTERED
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import INTERNAL
from peer.trust.policy import Action, explain_refusal, find_allowed_ids
from soma_protocol import limits
from soma_protocol.page import ALL

END_OF_TURN = wakes.END_OF_TURN
_WAKING_KINDS = ("note", "question", "answer", "alert")


class Wake(NamedTuple):
    """A wake-up that the caller must deliver, and then confirm or fail.

    Attributes:
        id: The argument for `fail_wake`.
        notice: The text for the agent.
    """

    id: int
    notice: str


class _Plan(NamedTuple):
    """The wake depth of each cause that wakes a session, and the new reasons for withholding."""

    depths: dict[str, int]
    withheld: dict[str, Reason]


def claim_wake(
    peer: LocalPeer,
    session_id: int,
    mechanism: str,
    *,
    unattended: bool | None = None,
) -> Wake | None:
    """Route new messages, and record a wake-up if the policy allows one.

    This writes only if something changes, so it can be called after every change to the home. While
    a wake-up of an idle session is pending, no other is claimed.

    Args:
        peer: The local peer, with current settings.
        session_id: The session, which may be `UNREGISTERED` at the end of a turn.
        mechanism: The name of the mechanism that will wake the idle session, or `END_OF_TURN`.
        unattended: Whether the agent bypasses permission prompts. Defaults to the session's stored
            mode. An unknown mode counts as unattended.

    Returns:
        The wake-up to deliver, or None.
    """
    route_messages(peer)
    home = peer.home
    wake_id = None
    if any(_plan_wake(peer, session_id, mechanism, unattended)):
        with home.transaction(durable=False):
            plan = _plan_wake(peer, session_id, mechanism, unattended)
            home[WakeStore].withhold(plan.withheld, session_id, peer.clock.wall_ms())
            if plan.depths:
                wake_id = _record_wake(peer, session_id, mechanism, plan.depths)
    update_wake_problems(peer)
    if wake_id is None:
        return None
    notice = _build_wake_notice(peer, session_id, plan.depths)
    if not notice:  # Another process has just read the messages.
        fail_wake(peer, wake_id)
        return None
    return Wake(wake_id, notice)


def _build_wake_notice(peer: LocalPeer, session_id: int, causes: Collection[str]) -> str:
    notice = build_notice(peer, session_id, causes)
    with peer.home.db.atomic():
        peer.home[WakeStore].mark_quoted(notice.quoted, session_id)
    return notice.text


def receive_notice(peer: LocalPeer, session_id: int, prompt: str) -> str:
    """Confirm the wake-ups of a prompt with a notice, and return any quotations that it lacks."""
    store = peer.home[WakeStore]
    causes = {
        cause for wake in store.list_pending(session_id) for cause in store.list_causes(wake.id)
    }
    confirm_wakes(peer, session_id)
    # The notice can stay queued after its wake-up was confirmed, and programs may shorten it.
    causes |= {cause for cause in store.list_quoted(session_id) if cause[:ID_CHARS] in prompt}
    notice = build_notice(peer, session_id, causes)
    _mark_shown(peer, session_id, notice.quoted)
    return "" if notice.is_contained_in(prompt) else notice.text


def _mark_shown(peer: LocalPeer, session_id: int, causes: Collection[str]) -> None:
    with peer.home.db.atomic():
        mark_shown(peer, session_id, causes)
        updates = [each for each in list_updates(peer.home, session_id) if each.cause in causes]
        peer.home[SessionTaskStore].mark_tasks_seen({each.id: each.cause for each in updates})


def _plan_wake(peer: LocalPeer, session_id: int, mechanism: str, unattended: bool | None) -> _Plan:
    """Apply the policy to a session's causes without writing anything."""
    home = peer.home
    session = home[AgentSessionStore].get(session_id)
    if session is None:
        can_wake = session_id == UNREGISTERED and mechanism == END_OF_TURN
    else:
        can_wake = session.ended_at is None
        if unattended is None and session.unattended is not None:
            unattended = bool(session.unattended)
    is_waking = any(
        wake.mechanism != END_OF_TURN for wake in home[WakeStore].list_pending(session_id)
    )
    if not can_wake or (is_waking and mechanism != END_OF_TURN):
        return _Plan({}, {})
    earlier_reasons = {
        decision.cause: decision.withheld
        for decision in home[WakeStore].list_withheld()
        if decision.session_id == session_id
    }
    depths, withheld = _list_causes(peer, session_id, mechanism, earlier_reasons)
    for cause, depth in list(depths.items()):
        if depth > MAX_WAKE_DEPTH:
            withheld[cause] = "depth"
            del depths[cause]
    if depths and (reason := find_obstacle(peer, unattended)):
        withheld |= dict.fromkeys(depths, reason)
        depths = {}
    changed = {
        cause: reason for cause, reason in withheld.items() if earlier_reasons.get(cause) != reason
    }
    return _Plan(depths, changed)


def _list_causes(
    peer: LocalPeer, session_id: int, mechanism: str, earlier_reasons: dict[str, str | None]
) -> _Plan:
    """Return the undecided causes of a session, and the messages of untrusted senders."""
    home = peer.home
    used_causes = home[WakeStore].list_used_causes(session_id)

    def is_undecided(cause: str) -> bool:
        if cause in earlier_reasons:
            return earlier_reasons[cause] not in LIMIT_REASONS
        return cause not in used_causes

    plan = _Plan({}, {})
    for update in list_updates(home, session_id):
        if is_undecided(update.cause):
            # Work that ends again may have been answered or retried in the turn that it caused.
            is_repeated = any(cause.startswith(f"{update.id}:") for cause in used_causes)
            session = home[AgentSessionStore].get(session_id) if is_repeated else None
            plan.depths[update.cause] = max(update.wake_depth, session.wake_depth if session else 0)
    messages = [
        message
        for message in list_assigned_messages(home, session_id)
        if _is_addressed_to_agent(peer, message, session_id, mechanism) and is_undecided(message.id)
    ]
    trusted_ids = find_allowed_ids(peer, Action.WAKE, messages)
    for message in messages:
        if message.id not in trusted_ids:
            plan.withheld[message.id] = explain_refusal(peer, message)
            continue
        # Only a session is relied on to count. Any other replier could loop at depth 0.
        counts_depth = message.from_session is not None
        inherited_depth = 0 if counts_depth else message.parent_wake_depth or 0
        plan.depths[message.id] = max(message.wake_depth, inherited_depth)
    return plan


def _is_addressed_to_agent(
    peer: LocalPeer, message: RoutedMessage, session_id: int, mechanism: str
) -> bool:
    """Return whether a message could be a cause if its sender is trusted."""
    if message.kind not in _WAKING_KINDS or message.state == "erased":
        return False
    if message.shown_to == session_id:
        return False
    if message.kind == "alert" and is_ended_alert(peer, message.id):
        return False
    if session_id == UNREGISTERED:
        # Such an agent also sees the messages that wait for the user or for a session.
        if message.to_session in PROGRAM_NAMES:
            return is_for_calling_agent(peer, message)
        is_reply = message.parent_audience is not None
        if (is_reply or message.state == INTERNAL) and message.asker_id != UNREGISTERED:
            return False
    if message.audience == ALL:
        return message.kind == "question" and mechanism == END_OF_TURN
    return True


def _record_wake(peer: LocalPeer, session_id: int, mechanism: str, depths: dict[str, int]) -> int:
    """Store a pending wake-up and the depth of its turn. Must be called inside a transaction."""
    home = peer.home
    depth = min(max(depths.values()) + 1, limits.int_abs_max)
    if (session := home[AgentSessionStore].get(session_id)) is not None:
        if mechanism == END_OF_TURN or session.state == "busy":  # The turn keeps its causes.
            depth = max(depth, session.wake_depth)
        home[AgentSessionStore].update(session_id, {"wake_depth": depth})
    now_ms = peer.clock.wall_ms()
    wake_id = home[WakeStore].add(session_id, mechanism, depth, now_ms, peer.age_ms)
    home[WakeStore].add_causes(depths, session_id, wake_id)
    return wake_id


def confirm_wakes(peer: LocalPeer, session_id: int) -> None:
    """Record that a session's pending wake-ups, if it has any, began or continued a turn."""
    home = peer.home
    if not home[WakeStore].list_pending(session_id):
        return
    with home.db.atomic():
        for wake in home[WakeStore].list_pending(session_id):
            home[WakeStore].settle(wake.id, "confirmed", peer.clock.wall_ms())
            if wake.mechanism == END_OF_TURN:
                quoted = home[WakeStore].list_quoted(session_id)
                _mark_shown(peer, session_id, quoted & home[WakeStore].list_causes(wake.id))
            session = home[AgentSessionStore].get(session_id)
            # A user's prompt may have reset the depth while the notice was queued.
            if session is not None and session.wake_depth < wake.wake_depth:
                home[AgentSessionStore].update(session_id, {"wake_depth": wake.wake_depth})


def fail_wake(peer: LocalPeer, wake_id: int) -> bool:
    """Record that a wake-up began no turn, so that its causes can be claimed again.

    The attempt still counts towards the limits.

    Returns:
        False if the wake-up had already been confirmed or failed.
    """
    with peer.home.db.atomic():
        return peer.home[WakeStore].settle(wake_id, "failed", peer.clock.wall_ms())


def record_user_prompt(peer: LocalPeer, session_id: int) -> None:
    """Reset a session's wake depth, because its user has submitted a prompt."""
    home = peer.home
    for wake in home[WakeStore].list_pending(session_id):
        if wake.mechanism == END_OF_TURN:  # The turn that it should have continued is over.
            fail_wake(peer, wake.id)
    session = home[AgentSessionStore].get(session_id)
    if session is not None and session.wake_depth:
        with home.db.atomic():
            home[AgentSessionStore].update(session_id, {"wake_depth": 0})
