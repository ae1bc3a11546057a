"""Obey the orders to pause or resume an agent, and to cancel or retry a request (HOSTED-16).

An order takes effect in the transaction that processes it. It may arrive days late, so a resume
never lifts a later pause, and a cancel that names no request never ends later work. The result of
a request's cancellation is sent only once that is complete (REQUEST-8).
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.assignments.reports import retry_unanswered
from peer.agents.connections.actions import count_changes, prepare_report
from peer.agents.connections.states import update_calls
from peer.agents.connections.store import CallStore
from peer.agents.final_text import queue_report
from peer.agents.journal.store import CANCELLATION, JournalStore
from peer.agents.peers import find_owner
from peer.agents.turns.cancellation import cancel_request, find_serving_agent, is_given_back
from peer.agents.turns.causes import collect_causes, find_cause_message, get_text
from peer.agents.turns.limits import find_obstacle, pause_agent, resume_agent
from peer.agents.turns.outcomes import SILENCE, explain_absence
from peer.agents.turns.requesters import is_from_muted_member
from peer.agents.turns.states import (
    UNFINISHED_INPUT_STATES,
    apply_event,
    load_state,
    retry_request,
)
from peer.agents.turns.store import CANCELLING, Cause, Request, TurnRecord, TurnStore
from peer.agents.turns.succession import find_origin_ms, queue_reply
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import format_count, one_line
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.policy import Action, build_classifier, find_allowed_ids, is_from_owner
from soma_protocol import limits
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Control, ControlAction, ControlResult, Item, Note, Question
from soma_protocol.page import ALL
from soma_protocol.records import record


def receive_control(agent: LocalPeer, item: Item, audience: str) -> str | None:
    """Apply a `control` inside a transaction and queue its result, or return why it is refused."""
    if audience != agent.address:
        return None
    assert isinstance(item.body, Control)
    action, request_id = item.body.action, item.body.request
    order = agent.home.messages.get(item.id)
    is_by_owner = item.head.is_by_user and is_from_owner(agent, order)
    if request_id is None or action not in ("cancel", "retry"):
        if not is_by_owner or action == "retry":
            return f"message {item.id[:8]} is refused: only its owner can {action} an agent"
        queue_reply(agent, order, apply_control(agent, action, item.head.at))
        return None
    collect_causes(agent)  # The request's question may have come with the order.
    request = agent.home[TurnStore].find_request(request_id)
    if request is None:  # It may yet arrive, and is then cancelled at once.
        request = Request(request_id, order.sender, agent.clock.wall_ms(), is_by_owner)
    is_trusted = (
        is_by_owner
        or find_allowed_ids(agent, Action.WAKE, [order], is_accepted=True)
        or (action == "cancel" and is_from_muted_member(agent, order))
    )
    if not (is_by_owner or (is_trusted and request.requester == order.sender)):
        return f"message {item.id[:8]} is refused: only its requester can {action} a request"
    result = control_request(agent, request, action, is_by_user=item.head.is_by_user)
    if action == "cancel" and _list_awaited(agent, request.id):
        awaited = Cause(CANCELLING, order.id, "awaited", agent.clock.wall_ms(), parent_turn=0)
        agent.home[TurnStore].add_cause(awaited._replace(request_id=request.id))
    else:
        queue_reply(agent, order, result)
    return None


def control_request(
    agent: LocalPeer, request: Request, action: ControlAction, *, is_by_user: bool = True
) -> ControlResult:
    """Cancel or retry one of an agent's requests. Requires a transaction.

    Args:
        agent: The agent.
        request: The request, which need not be stored yet.
        action: `cancel` or `retry`.
        is_by_user: Whether a person asks. Only a person can continue what was stopped as a loop.
    """
    name = f"request {request.id[:8]}"
    state = load_state(agent, request.id)
    if is_given_back(agent, request.id):
        text = f"{agent.name} has given {name} back for another member; {action} it again"
        return ControlResult(is_applied=False, text=text)
    if action == "retry":
        is_retried = retry_request(agent, request.id, with_loops=is_by_user)
        if is_retried or retry_unanswered(agent, request):
            return ControlResult(is_applied=True, text=f"{name} is queued again")
        reason = "may be in a loop" if state == "failed" else f"is {state}"
        return ControlResult(is_applied=False, text=f"{name} {reason}, so it is not retried")
    # A parent's cancellation passes through a child that is done, whose own children may be open.
    causes = agent.home[TurnStore].list_request_causes(request.id)
    if state == "done" and (is_by_user or all(cause.kind != SILENCE for cause in causes)):
        return ControlResult(is_applied=False, text=f"{name} is done, so it cannot be cancelled")
    if not request.cancelled_at:
        _cancel_request(agent, request)
    return _confirm(agent, request.id)


def _confirm(agent: LocalPeer, request_id: str) -> ControlResult:
    text = f"request {request_id[:8]} is cancelled; its actions so far stand"
    if count := count_changes(agent, request_id):
        text += f", with {format_count(count, 'call')} that may have changed something"
    return ControlResult(is_applied=True, text=text)


def _cancel_request(agent: LocalPeer, request: Request) -> list[Cause]:
    inputs = cancel_request(agent, request)
    for turn in agent.home[TurnStore].list_request_turns(request.id)[-1:]:
        agent.home[JournalStore].add_entry(turn.id, CANCELLATION, result="")
    settle_cancellations(agent)
    return inputs


def _list_awaited(agent: LocalPeer, request_id: str = "") -> list[Cause]:
    awaited = agent.home[TurnStore].list_causes("awaited")
    return [
        cause
        for cause in awaited
        if cause.kind == CANCELLING and request_id in ("", cause.request_id)
    ]


def settle_cancellations(agent: LocalPeer) -> None:
    """Settle what cancelled requests await, and send the replies. Requires a transaction.

    The subject of each such outcome is the request itself, a question that it has asked, or a
    received order. The order is answered last.
    """
    orders = []
    for cause in _list_awaited(agent):
        message = find_message(agent, cause.subject)
        if cause.subject == cause.request_id:
            if _has_stopped(agent, cause.request_id):
                _notify_requester(agent, cause)
                _report_remaining_calls(agent, cause.request_id)
                apply_event(agent, cause, "settle")
        elif message is not None and message.kind == Control.kind:
            orders.append((cause, message))
        elif message is None or _is_confirmed(agent, message):
            apply_event(agent, cause, "settle")
            if all(each.subject != cause.request_id for each in _list_awaited(agent)):
                _report_remaining_calls(agent, cause.request_id)
    answerable = [cause for cause, _ in orders]
    for cause, order in orders:
        if all(other in answerable for other in _list_awaited(agent, cause.request_id)):
            queue_reply(agent, order, _confirm(agent, cause.request_id))
            apply_event(agent, cause, "settle")


def _has_stopped(agent: LocalPeer, request_id: str) -> bool:
    """Return whether a request has neither a running turn nor a call that is being sent."""
    turns = agent.home[TurnStore].list_request_turns(request_id)
    journal_ids = {turn.journal_id for turn in turns}
    calls = [call for call in agent.home[CallStore].list_open() if call.journal_id in journal_ids]
    is_running = any(turn.outcome == "running" for turn in turns)
    return not is_running and all(call.state != "sending" for call in calls)


def _is_confirmed(agent: LocalPeer, question: StoredMessage) -> bool:
    """Return whether a question's agent has answered the order to cancel it, or never can."""
    orders = agent.home[TurnStore].list_orders(question.id)
    is_answered = any(order.action == "cancel" and order.result for order in orders[-1:])
    name = agent.short_name(find_serving_agent(agent, question))
    return is_answered or not name or bool(explain_absence(agent, name))


def _notify_requester(agent: LocalPeer, cancellation: Cause) -> None:
    """Reply to each message that a cancelled request leaves without an answer."""
    update_calls(agent)  # Its held calls are reported as withdrawn.
    for message in filter(None, (find_message(agent, each) for each in cancellation.text.split())):
        _send_notice(agent, cancellation.request_id, message)


def _send_notice(agent: LocalPeer, request_id: str, message: StoredMessage) -> None:
    is_owed = message.audience != ALL and not (message.auto or message.is_internal)  # AUTO-2.
    verdict = evaluate_policy(agent, Note.kind, message.author).verdict
    if is_owed and verdict not in ("approve", "forbidden"):
        notice = Note(text="This request was cancelled.", is_cancellation=True)
        report = prepare_report(agent, request_id, message.sender)
        queue_reply(agent, message, notice, actions=report.build_list())
        report.record(agent)


def _report_remaining_calls(agent: LocalPeer, request_id: str) -> None:
    """Tell the requester and the owner of the changes that no message has listed (CALL-22)."""
    if first := find_message(agent, request_id):
        if prepare_report(agent, request_id, first.sender).has_changes:
            _send_notice(agent, request_id, first)
        is_child = first.kind == Question.kind and first.audience != ALL
        if is_child and build_classifier(agent).is_owners_agent(first.author):
            return  # The parent hands them up.
    report = prepare_report(agent, request_id, find_owner(agent))
    if report.has_changes:
        text = f"A request of {agent.name} was cancelled. These calls are not undone."
        queue_report(agent, request_id, report, text)


@record
class Cancellation:
    """The outcome of cancelling the request of a turn.

    Attributes:
        turn: The turn.
        inputs: The inputs that no turn will serve any more.
    """

    turn: TurnRecord
    inputs: Sequence[Cause]


def cancel_turn(agent: LocalPeer, until_ms: int | None = None) -> Cancellation:
    """Cancel the request of the running turn, or else of the latest one that is unfinished.

    The turn's process stops within seconds (CAUSE-10).

    Args:
        agent: The agent.
        until_ms: Spare the inputs that arose after this Unix time.

    Raises:
        NotFoundError: There is no such turn.
    """
    store = agent.home[TurnStore]
    with agent.home.db.atomic(durable=True):
        collect_causes(agent)  # This includes the questions that a running turn has asked.
        begun = [
            (turn, cause)
            for cause in store.list_causes(*UNFINISHED_INPUT_STATES)
            if cause.journal_id and (until_ms is None or find_origin_ms(agent, cause) <= until_ms)
            for turn in store.list_journal_turns(cause.journal_id)[-1:]
        ]
        if not begun:
            raise NotFoundError(
                f"{agent.name} has no turn that is running, waiting or to be repeated",
                f"see `peer request list {agent.name}`",
            )
        # Of the parts of a split batch, the one that has had the turn goes first.
        turn, cause = max(begun, key=lambda pair: (pair[0].id, pair[1].turn_id or 0))
        request = store.load_requests([cause.request_id])[cause.request_id]
        return Cancellation(turn, _cancel_request(agent, request))


def apply_control(
    agent: LocalPeer, action: ControlAction, requested_at_ms: int | None = None
) -> ControlResult:
    """Carry out what the owner ordered at a Unix time, or just now. Requires a transaction."""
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
        return False, "stays paused, because the pause is newer than this order; try again"
    retried_count = resume_agent(agent)
    retry = ", and retries the work that it had set aside" if retried_count else ""
    obstacle = find_obstacle(agent)
    return True, f"is resumed{retry}" + (f", but {obstacle}" if obstacle else "")


def _cancel(agent: LocalPeer, requested_at_ms: int | None) -> tuple[bool, str]:
    try:
        cancellation = cancel_turn(agent, requested_at_ms)
    except NotFoundError:
        if others := _name_open_turns(agent):
            return False, f"goes on with {others}, newer than this order by its clock; try again"
        return False, "had no turn to cancel; any message that waits for it is kept"
    others = _name_open_turns(agent)
    rest = f". It goes on with {others}, unless you cancel again" if others else ""
    work = _describe_work(agent, cancellation.turn, cancellation.inputs)
    return True, f"has cancelled {work}; its actions so far stand{rest}"


def _name_open_turns(agent: LocalPeer) -> str:
    causes = agent.home[TurnStore].list_causes("pending", "waiting")
    ids = {cause.turn_id for cause in causes if cause.journal_id and cause.turn_id}
    return ", ".join(f"turn {turn_id}" for turn_id in sorted(ids))


def _describe_work(agent: LocalPeer, turn: TurnRecord, inputs: Sequence[Cause]) -> str:
    """Name what a cancelled turn was for, because the owner may have had other work in mind."""
    text = f"turn {turn.id}"
    message = find_cause_message(agent, inputs[0])
    if message and is_from_owner(agent, message):
        text += f" (“{one_line(get_text(message), 40)}”)"
    elif subject := agent.short_name(message.sender) if message else inputs[0].routine:
        text += f" (for {subject})"
    calls = agent.home[CallStore].list_open()
    count = sum(call.state == "held" and call.journal_id == turn.journal_id for call in calls)
    if count and not agent.home[TurnStore].list_inputs(turn.journal_id):
        text += f" and {format_count(count, 'call')} that awaited approval"
    return text
