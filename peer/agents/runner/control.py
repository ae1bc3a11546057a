"""Obey the owner's request, from another machine, to pause, to resume or to cancel (HOSTED-16).

A request takes effect in the transaction that processes it and queues its result. It may arrive
days late, so a resume never lifts a later pause, and a cancel never ends later work.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.connections.store import CallStore
from peer.agents.runner.lifecycle import build_cancellation_notice, drop_latest_turn
from peer.agents.turns.causes import find_cause_message, get_text
from peer.agents.turns.limits import find_obstacle, pause_agent, resume_agent
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.agents.turns.succession import queue_reply
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import format_count, one_line
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.policy import is_from_owner
from soma_protocol import limits
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Control, ControlAction, ControlResult, Item, Note
from soma_protocol.page import ALL


def receive_control(agent: LocalPeer, item: Item, audience: str) -> str | None:
    """Apply a `control` inside a transaction and queue its result, or return why it is refused."""
    if audience != agent.address:
        return None
    assert isinstance(item.body, Control)
    request = agent.home.messages.get(item.id)
    if not (item.head.is_by_user and is_from_owner(agent, request)):
        return f"message {item.id[:8]} is refused: only its owner can {item.body.action} an agent"
    queue_reply(agent, request, apply_control(agent, item.body.action, item.head.at))
    return None


def apply_control(
    agent: LocalPeer, action: ControlAction, requested_at_ms: int | None = None
) -> ControlResult:
    """Carry out what the owner requested at a Unix time, or just now. Requires a transaction."""
    handlers = {"pause": _pause, "resume": _resume, "cancel": _cancel}
    is_applied, predicate = handlers[action](agent, requested_at_ms)
    text = one_line(f"{agent.name} {predicate}", limits.line_chars_max)
    return ControlResult(is_applied=is_applied, text=text)


def _pause(agent: LocalPeer, requested_at_ms: int | None) -> tuple[bool, str]:
    pause_agent(agent, requested_at_ms)
    is_running = agent.home[TurnStore].get_running_turn() is not None
    return True, "is paused, and its turn is being stopped" if is_running else "is paused"


def _resume(agent: LocalPeer, requested_at_ms: int | None) -> tuple[bool, str]:
    if machine := agent.home.state.get(state_keys.HANDOVER_TO):
        return False, f"is moving to {machine}; `peer agent resume` on its machine keeps it there"
    paused_at_ms = agent.home.state.get(state_keys.AGENT_PAUSED_AT)
    if requested_at_ms is not None and paused_at_ms > requested_at_ms:
        return False, "stays paused, because the pause is newer than this request; try again"
    retried_count = resume_agent(agent)
    retry = ", and retries the work that it had set aside" if retried_count else ""
    obstacle = find_obstacle(agent)
    return True, f"is resumed{retry}" + (f", but {obstacle}" if obstacle else "")


def _cancel(agent: LocalPeer, requested_at_ms: int | None) -> tuple[bool, str]:
    try:
        turn, requests = drop_latest_turn(agent, requested_at_ms)
    except NotFoundError:
        if others := _name_open_turns(agent):
            return False, f"goes on with {others}, newer than this request by its clock; try again"
        return False, "had no turn to cancel; any mail that waits for it is kept"
    notice = build_cancellation_notice(agent)
    for message in filter(None, (find_cause_message(agent, cause) for cause in requests)):
        is_owed = message.audience != ALL and not (message.auto or message.is_internal)  # AUTO-2.
        verdict = evaluate_policy(agent, Note.kind, message.author).verdict
        if is_owed and verdict not in ("approve", "forbidden"):
            queue_reply(agent, message, notice)
    others = _name_open_turns(agent)
    rest = f". It goes on with {others}, unless you cancel again" if others else ""
    work = _describe_work(agent, turn, requests)
    return True, f"has cancelled {work}; its actions so far stand{rest}"


def _name_open_turns(agent: LocalPeer) -> str:
    causes = agent.home[TurnStore].list_causes("pending", "waiting")
    ids = {cause.turn_id for cause in causes if cause.journal_id and cause.turn_id}
    return ", ".join(f"turn {turn_id}" for turn_id in sorted(ids))


def _describe_work(agent: LocalPeer, turn: TurnRecord, requests: Sequence[Cause]) -> str:
    """Name what a cancelled turn was for, because the owner may have had other work in mind."""
    text = f"turn {turn.id}"
    message = find_cause_message(agent, requests[0])
    if message and is_from_owner(agent, message):
        text += f" (“{one_line(get_text(message), 40)}”)"
    elif subject := agent.short_name(message.author) if message else requests[0].routine:
        text += f" (for {subject})"
    calls = agent.home[CallStore].list_open()
    count = sum(call.state == "held" and call.journal_id == turn.journal_id for call in calls)
    if count and not agent.home[TurnStore].list_inputs(turn.journal_id):
        text += f" and {format_count(count, 'call')} that awaited approval"
    return text
