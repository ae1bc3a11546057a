"""Give an order about a request or a task, on whichever machine it is held (REQUEST-7, REQUEST-9).

The user's order changes a local agent's database at once, so it needs no shared folder. Any other
order about a request is a `control` message, which `peer.agents.runner.control` obeys. One about
another machine's task goes through `peer.agents.requests.relay`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

from peer.agents.assignments.answers import list_received_answer
from peer.agents.assignments.steps import control_assignment, withdraw
from peer.agents.board_rows import KindName, RequestSummary
from peer.agents.journal.replay import find_calling_turn
from peer.agents.requests import relay
from peer.agents.requests.board import find_holder, find_request, list_requests
from peer.agents.requests.kinds import Board, Order, Reading, Selection, WorkKind
from peer.agents.requests.records import list_own_agents
from peer.agents.requests.signals import follow_assignments
from peer.agents.requests.tree import trace_request
from peer.agents.runner.control import control_request
from peer.agents.status import open_local_agents
from peer.agents.turns.causes import collect_causes
from peer.agents.turns.repairs import find_parent_id, is_hosts_note, record_cancelled_step
from peer.agents.turns.requests import check_may_end
from peer.agents.turns.store import Request, TurnStore
from peer.bus.mail.assignments import AssignmentStore
from peer.bus.mail.attachments import AttachmentSource
from peer.bus.mail.cancel import cancel_message
from peer.bus.mail.replies import send_reply
from peer.bus.mail.send import Sent, send_items
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import is_agent_home
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.home.validation import validate_text
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Control, ControlAction, ControlResult, Question
from soma_protocol.page import ALL

_LOG_LINE_CHARS = 400


class RequestKind(WorkKind):
    """The requests of the user's agents. Those of other machines are read from their copies."""

    kind = "request"

    def list(self, viewer: LocalPeer, selection: Selection) -> Board:
        """Return the selected requests that the viewer may see."""
        return list_requests(viewer, selection)

    def read(self, viewer: LocalPeer, id: str, part: str, options: Mapping[str, Any]) -> Reading:
        """Return the steps of a request as its log. Its row and its trace are its `show`."""
        if part == "show":
            return Reading((), {})
        if part == "diff" or is_agent_home(viewer.home):
            raise UsageError(f"request {id[:8]} has no {part}", f"see `peer request show {id[:8]}`")
        trace = trace_request(viewer, id)
        spans = trace.root.walk() if trace else ()
        steps = (f"{each.title}: {each.text or each.result}" for each in spans)
        lines = [one_line(step, _LOG_LINE_CHARS) for step in steps][-options.get("lines", 0) :]
        return Reading(lines, {"lines": lines})

    def order(
        self,
        viewer: LocalPeer,
        row: RequestSummary,
        order: Control,
        in_transaction: Callable[[], None] = lambda: None,
    ) -> Order:
        """Give an order to the request's agent or requester."""
        return _order_request(viewer, row, order)


def list_kinds() -> dict[KindName, WorkKind]:
    """Return the kinds of work that this machine can hold, by name."""
    return {each.kind: each for each in (RequestKind(), *list_hooks(WorkKind))}


def give_order(
    viewer: LocalPeer,
    prefix: str,
    action: ControlAction,
    text: str = "",
    *,
    attempt: int | None = None,
    options: dict[str, Any] | None = None,
) -> Order:
    """Give an order about some work on the board, without waiting for another machine.

    Args:
        viewer: The user's peer, or an agent.
        prefix: The start of the work's id.
        action: `cancel`, `retry`, `tell`, `answer` or `reject`.
        text: The note, answer, feedback or reason.
        attempt: The attempt whose question or result the caller has seen. By default, the board's.
        options: Those of the `Control`.

    Raises:
        NotFoundError: The viewer can see no such work.
        UsageError: The order does not apply, or the request is the one that the caller serves.
        HumanNeededError: The caller is an agent, and another peer has asked for the work.
    """
    row = find_request(viewer, prefix)
    has_outcome = row.state == "failed" or row.needs in ("review", "merge")
    if attempt is None and action != "tell" and (action != "cancel" or has_outcome):
        attempt = row.attempt
    order = Control(action=action, request=row.id, text=text, attempt=attempt, options=options)
    if machine := relay.choose_machine(viewer, row, order.action):
        return Order(row, order.action, None, relay.send_control(viewer, machine, order), machine)
    check_turns_task(viewer, row)
    return list_kinds()[row.kind].order(viewer, row, order)


def check_turns_task(viewer: LocalPeer, row: RequestSummary) -> None:
    """Keep a turn for an outsider or another user from ordering or reading others' tasks."""
    if row.kind != RequestKind.kind and (turn := find_calling_turn(viewer)):
        check_may_end(viewer, turn, row.parent or "", f"{row.kind} {row.id[:8]}")


def _order_request(viewer: LocalPeer, request: RequestSummary, order: Control) -> Order:
    """Do the work of `give_order` for a request. An order with a text is a reply to it."""
    if order.action in ("cancel", "retry"):
        return _control_request(viewer, request, order.action)
    if "chat_message" in (order.options or {}):  # Only a draft is never sent twice.
        raise UsageError(f"{request.id[:8]} is a request", f"send /reply {request.id[:8]} TEXT")
    if request.state == "cancelled" or request.is_cancelling:
        raise UsageError(f"request {request.id[:8]} is cancelled", "send a new one")
    asked = [wait.id for wait in request.waiting_for if wait.kind == order.action]
    if message := next(
        filter(None, (find_message(viewer, id) for id in [*asked, request.id])), None
    ):
        sent = send_reply(viewer, message.id, order.text)
    else:
        sent = add_to_request(viewer, request.id, order.text)
    text = f"your reply to request {request.id[:8]} is {sent.state}"
    return Order(request, order.action, ControlResult(is_applied=True, text=text))


def _control_request(viewer: LocalPeer, request: RequestSummary, action: ControlAction) -> Order:
    later_ids: tuple[str, ...] = ()
    if is_agent_home(viewer.home):
        if action == "cancel" and request.state != "done":
            later_ids = _list_later_steps(viewer, request.id)
        _check_child(viewer, request.id, action)
        if action == "cancel":
            _remember_repair(viewer, request.id)
    order = _route_order(viewer, request, action)
    if order.result is None or order.result.is_applied:
        order = order._replace(later_ids=later_ids)
    if order.later_ids or viewer.home[AssignmentStore].find(request.id):
        with viewer.home.transaction():
            for step_id in order.later_ids:
                withdraw(viewer, step_id)
            follow_assignments(viewer)
    return order


def _list_later_steps(agent: LocalPeer, request_id: str) -> tuple[str, ...]:
    """Return the steps that wait for a request, also through others, and that the agent may end."""
    ids = [request_id]
    for step in agent.home[AssignmentStore].list_unsettled():  # A step follows its dependencies.
        is_waiting = step.requester == agent.address and not step.assignee
        if is_waiting and any(each.id in ids for each in step.after):
            with suppress(HumanNeededError):
                _check_child(agent, step.id, "cancel")
                ids.append(step.id)
    return tuple(ids[1:])


def _route_order(viewer: LocalPeer, request: RequestSummary, action: ControlAction) -> Order:
    if holder := find_holder(viewer, request):
        return _give_holders_order(viewer, request, action, holder)
    message = find_message(viewer, request.id)
    if message and message.is_local and message.state in ("held", "dropped", "expired"):
        if action == "retry":
            raise UsageError(f"request {request.id[:8]} was not delivered", "send it again")
        cancel_message(viewer.home, message.id, viewer.clock.wall_ms())
        text = f"request {request.id[:8]} is cancelled"
        return Order(request, action, ControlResult(is_applied=True, text=text))
    if is_agent_home(viewer.home):
        return _give_agents_order(viewer, request, action)
    # The stored order is what keeps a question to all from being routed to the next agent.
    is_routed = message is not None and message.is_local and message.audience == ALL
    if get_authorization(viewer).get_host(request.agent) == viewer.name and not is_routed:
        [agent] = open_local_agents(viewer, viewer.folder, request.agent)
        with closing(agent.home), agent.home.transaction():
            collect_causes(agent)
            unstored = Request(request.id, viewer.address, agent.clock.wall_ms(), is_by_owner=True)
            stored = agent.home[TurnStore].find_request(request.id) or unstored
            return Order(request, action, control_request(agent, stored, action))
    return _send_order(viewer, request, action, request.agent)


def _find_parent(agent: LocalPeer, request_id: str) -> Request | None:
    store = agent.home[TurnStore]
    parent = store.find_request(find_parent_id(agent, request_id))
    return parent or store.find_sending_request(request_id)


def _remember_repair(agent: LocalPeer, request_id: str) -> None:
    """Let the next questions of a turn on the host's note replace a step that it cancels."""
    turn, parent = find_calling_turn(agent), _find_parent(agent, request_id)
    if turn and parent and parent.id != turn.request_id and is_hosts_note(agent, turn.request_id):
        record_cancelled_step(agent, turn.request_id, parent.id)


def _check_child(agent: LocalPeer, request_id: str, action: ControlAction) -> None:
    """Keep a turn for a teammate or an outsider from controlling the children of other work."""
    store, turn = agent.home[TurnStore], find_calling_turn(agent)
    served = store.find_request(turn.request_id) if turn else None
    parent = _find_parent(agent, request_id)
    if turn and served and served.origin:
        check_may_end(agent, turn, parent.id if parent else request_id, f"request {request_id[:8]}")
    if not (turn and served and parent) or parent.id == served.id:
        return
    if is_hosts_note(agent, served.id):  # Like a routine, it comes from the owner's definition.
        return
    if not (served.is_by_owner or served.requester in ("", parent.requester)):
        raise HumanNeededError(
            f"only the owner or its parent's requester can {action} request {request_id[:8]}"
        )


def _send_order(
    viewer: LocalPeer, request: RequestSummary, action: ControlAction, to: str
) -> Order:
    body = Control(action=action, request=request.id)
    depth = int(is_agent_home(viewer.home))  # An agent's order is automatic, and in no journal.
    sent = send_items(
        viewer, [to], [body], thread=request.id, priority=1, depth=depth, is_interim=False
    )
    return Order(request, action, None, sent.ids[0], viewer.short_name(to))


def _give_holders_order(
    viewer: LocalPeer, request: RequestSummary, action: ControlAction, holder: str
) -> Order:
    """Give an order to the requester with a full address, because no agent has the request."""
    if holder == viewer.address:
        with viewer.home.transaction():
            return Order(request, action, control_assignment(viewer, request.id, action))
    names = [*list_own_agents(viewer), *list_own_machines(viewer)]
    if viewer.short_name(holder) not in names:
        raise HumanNeededError(f"only {request.sender} can {action} request {request.id[:8]}")
    return _send_order(viewer, request, action, holder)


def _give_agents_order(agent: LocalPeer, request: RequestSummary, action: ControlAction) -> Order:
    """Let an agent control what it has started, and its own work for its turn's requester."""
    store = agent.home[TurnStore]
    turn = find_calling_turn(agent)
    if request.agent != agent.name and turn and action == "retry":
        return _ask_again(agent, request)
    if request.agent != agent.name:
        return _send_order(agent, request, action, request.agent)
    with agent.home.transaction():
        stored = store.load_requests([request.id])[request.id]
        served = store.find_request(turn.request_id) if turn else None
        if served and served.id == stored.id:
            raise UsageError("this turn serves that request", "end the turn with your final text")
        # The host's note has the address of the user's machine, but not the user's request.
        requester = served.requester if served and not is_hosts_note(agent, served.id) else ""
        is_allowed = not served or served.is_by_owner or stored.requester == requester != ""
        if not (is_allowed or (served and served.origin)):  # `_check_child` has checked the latter.
            raise HumanNeededError(
                f"only the owner or its requester can {action} request {request.id[:8]}"
            )
        return Order(request, action, control_request(agent, stored, action, is_by_user=not turn))


def _ask_again(agent: LocalPeer, request: RequestSummary) -> Order:
    """Retry a child with a reply, for which the turn's request waits as for any question."""
    name, has_failed = f"request {request.id[:8]}", request.state == "failed"
    if request.state == "done" and (question := find_message(agent, request.id)):
        has_failed = question.kind == Question.kind and not list_received_answer(agent, question)
    if has_failed:
        _send_reply(agent, request, "Try this again.")
    outcome = "queued again" if has_failed else f"{request.state}, so it is not retried"
    return Order(
        request, "retry", ControlResult(is_applied=has_failed, text=f"{name} is {outcome}")
    )


def update_order(viewer: LocalPeer, order: Order) -> Order:
    """Return an order with its result, if that has been received."""
    row = order.request
    if order.message_id:
        exchanges = relay.list_exchanges(viewer, row.id)
        result = next(
            (each.result for each in exchanges if each.message.id == order.message_id), None
        )
    else:
        result = order.result or list_kinds()[row.kind].confirm(viewer, row.id, order.action)
    return order._replace(result=result)


def check_may_join(host: LocalPeer, request: RequestSummary) -> None:
    """Raise `UsageError` unless the user is the requester, and one of their agents has it."""
    name = f"request {request.id[:8]}"
    if request.sender not in ("", host.name, *list_own_machines(host)):
        remedy = f"reply to {request.parent[:8]}" if request.parent else "write to its agent"
        raise UsageError(f"only {request.sender} can add to {name}", remedy)
    if request.agent not in list_own_agents(host) or find_holder(host, request):
        raise UsageError(f"none of your agents has {name}", "cancel it, and send a new one")


def add_to_request(
    host: LocalPeer, prefix: str, text: str, files: Sequence[AttachmentSource] = ()
) -> Sent:
    """Reply to a request whose first message is not on this machine, such as a routine's run.

    Raises:
        NotFoundError: The user's agents have no such request.
        UsageError: A reply of the user would not join it (REQUEST-3).
    """
    request = find_request(host, prefix)
    check_may_join(host, request)
    return _send_reply(host, request, text, files)


def _send_reply(
    peer: LocalPeer, request: RequestSummary, text: str, files: Sequence[AttachmentSource] = ()
) -> Sent:
    body = Question(text=validate_text(text))
    return send_items(peer, [request.agent], [body], re=request.id, thread=request.id, files=files)
