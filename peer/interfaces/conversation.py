"""Talk to an agent and control it as its owner, from any of the owner's machines.

The terminal, the chat services and the dashboard share this module. A *conversation* is all mail
between an agent and its owner in person, whichever machine wrote or received it. Only the agent has
all of that, so a machine reads the agent's records or its copy of them, and adds its own mail.
Each invited `person` has a separate conversation, and the functions take their name.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import TYPE_CHECKING, NamedTuple

from peer.agents.definition.config import load_agent_config
from peer.agents.replication.receive import refresh_copies
from peer.agents.requests.records import list_own_agents
from peer.agents.requests.store import RequestStore
from peer.agents.runner.control import apply_control
from peer.agents.status import AgentSummary, list_agents, open_agent_records, open_local_agents
from peer.agents.turns.outcomes import SILENCE
from peer.agents.turns.store import TurnStore
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.bus.mail.send import Sent, send_items
from peer.bus.mail.sender import find_message
from peer.bus.mail.wake_report import explain_sent
from peer.home.caller import require_user
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.text import format_timestamp, one_line
from peer.home.validation import validate_text
from peer.interfaces.orders import poll
from peer.service.tick.agents import tick_agent, tick_unattended_agents
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from peer.trust.holders import is_later_holder
from peer.trust.people import load_people
from peer.trust.policy import list_own_machines
from soma_protocol import HOUR_MS
from soma_protocol.errors import NotFoundError, SomaError
from soma_protocol.messages import Answer, Body, Control, ControlAction, ControlResult, Question
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.bus.mail.attachments import AttachmentSource

SENT = "Sent."  # The whole state if nothing keeps the recipient from a message.
# A turn reads its whole thread, so a long one ends at the next break in the conversation.
_LONG_THREAD_MESSAGES = 100
_BREAK_MS = 6 * HOUR_MS
_RECENT_MESSAGES = 10


def list_conversation(
    host: LocalPeer, name: str, limit: int = 50, person: str = ""
) -> list[Message]:
    """Return the last `limit` messages between an agent and its owner, oldest first.

    Only this home is read; `refresh_copies` and a tick bring it up to date. A message that another
    machine wrote or received is not in `host.home`, and counts as read.
    """
    return _read_conversation(host, name, limit, person)[0][-limit:]


def list_history(host: LocalPeer, name: str, count: int) -> list[Message]:
    """Do the same as `list_conversation`, but read past any amount of mail by programs."""
    limit = count + _RECENT_MESSAGES
    while True:
        messages, horizon = _read_conversation(host, name, limit, "")
        messages = [message for message in messages if message.at >= horizon]
        if len(messages) >= count or not horizon:
            return messages[-count:]
        limit *= 4


def _read_conversation(
    host: LocalPeer, name: str, limit: int, person: str
) -> tuple[list[Message], str]:
    """Read up to `limit` items of each side. Also return the time before which some are missing."""
    machines = [host.address, *map(host.full_address, list_own_machines(host))]
    with open_agent_records(host, name) as agent:
        recorded = _list_mail(agent, machines, limit, person) if agent else []
    own = _list_mail(host, [host.full_address(name)], limit, person)
    by_id = {message.id: message for message in (*recorded, *own)}
    # A clock that is behind must not put a reply before its message.
    times: dict[str | None, str] = {}
    session_mail: set[str] = set()
    for message in by_id.values():
        is_by_program = message.auto or "agent" in message.details
        if (message.sender != name and is_by_program) or message.re in session_mail:
            session_mail.add(message.id)
        else:
            times[message.id] = max(message.at, times.get(message.re, ""))
    invitation = load_people(host).get(person) if person else None
    since = format_timestamp(invitation.invited_at) if invitation else ""  # A name can be reused.
    messages = [each for each in by_id.values() if each.id in times and each.at >= since]
    horizon = max((side[0].at for side in (recorded, own) if len(side) == limit > 0), default="")
    return sorted(messages, key=lambda message: times[message.id]), horizon


def list_agents_naming(host: LocalPeer, person: str, *, as_approver: bool = False) -> list[str]:
    """Return the owner's agents that list a person in `people`, or else in any `approvers`."""
    names = []
    for name in sorted(list_own_agents(host)):
        # An agent without readable records here is left out, so no person reaches it.
        with suppress(SomaError), open_agent_records(host, name) as agent:
            config = load_agent_config(agent.home) if agent else None
            lists = [each.approvers for each in config.connections] if config else []
            is_listed = config and any(
                person in each for each in (lists if as_approver else [config.people])
            )
            if agent and is_listed and not is_later_holder(host, agent.home, person):
                names.append(name)
    return names


def is_approver(host: LocalPeer, person: str, approval: Approval) -> bool:
    """Return whether an approval names an invited person, and no earlier holder of their name.

    Another machine's approval may be older than the invitation.
    """
    if person not in approval.approvers:
        return False
    with suppress(SomaError), open_agent_records(host, approval.agent) as agent:
        return agent is None or not is_later_holder(host, agent.home, person)
    return False


def find_last_messages(host: LocalPeer, person: str = "") -> dict[str, Message | None]:
    """Return for each of the owner's agents its last message, or None if that has a reply."""
    authorization = get_authorization(host)
    machines = {host.name, *list_own_machines(host)}
    hosts = {name: authorization.get_host(name) for name in authorization.list_agents()}
    if (machines - {host.name}).intersection(hosts.values()):
        refresh_copies(host)
    names = [name for name in sorted(hosts) if hosts[name] in machines]
    names = list_agents_naming(host, person) if person else names
    messages: dict[str, Message | None] = dict.fromkeys(names)
    for name in names:
        with suppress(SomaError):  # One damaged agent must not hide the others.
            recent = list_conversation(host, name, _RECENT_MESSAGES, person)
            for message in [each for each in recent if not is_cancellation_notice(each)][-1:]:
                messages[name] = message if message.sender == name else None
    return messages


def is_cancellation_notice(message: Message) -> bool:
    """Return whether a message only says that its author's owner has cancelled a request."""
    return message.auto and "is_cancellation" in message.details


def _list_mail(peer: LocalPeer, addresses: Sequence[str], limit: int, person: str) -> list[Message]:
    stored = peer.home.messages.list_exchanged(addresses, limit, person)
    return Mailbox(peer.home, peer.identity).to_messages(stored[::-1])


def find_open_question(host: LocalPeer, name: str, messages: Sequence[Message]) -> Message | None:
    """Return the question that the owner's next text answers, given their conversation.

    It is the agent's latest open one since the owner last wrote.
    """
    for message in reversed(messages):
        if message.sender != name:
            break
        if _awaits_answer(host, name, message):
            return message
    return None


def _awaits_answer(host: LocalPeer, name: str, message: Message) -> bool:
    if message.sender != name or message.kind != Question.kind:
        return False
    with open_agent_records(host, name) as agent:
        cause = agent.home[TurnStore].find_cause(SILENCE, message.id) if agent else None
    return cause is None or cause.state == "awaited"


def send_to_agent(
    host: LocalPeer,
    name: str,
    text: str,
    *,
    quote: str = "",
    attachments: Sequence[AttachmentSource] = (),
    reply_to: str = "",
    may_answer: bool = True,
    is_forwarded: bool = False,
    in_transaction: Callable[[], None] | None = None,
    person: str = "",
) -> Sent:
    """Continue the conversation with an agent, and start its turn if it runs on this machine.

    The text answers the agent's open question. Any other is a question, so that a reply comes back.

    Args:
        host: The peer of the user's machine.
        name: The agent's name.
        text: The message.
        quote: A passage to which it refers. The agent gets it as data.
        attachments: Its files.
        reply_to: The start of the id of a request, or of one of its messages. The text joins it.
        may_answer: False leaves an open question open.
        is_forwarded: Whether it only passes on another person's message. It answers no question.
        in_transaction: Called in the transaction that stores the message.
        person: The invited person who writes, or "" for the owner.

    Raises:
        NotFoundError: The agent or the message is unknown.
        SomaError: The message is refused; see `send_items`.
    """
    require_agent(host, name, person)
    text = validate_text(text)
    if get_authorization(host).get_host(name) != host.name:
        refresh_copies(host)
    named = (
        _find_named_parent(host, name, reply_to, person)
        if reply_to
        else _choose_parent(host, name, person)
    )
    parent, request_id = (None, named) if isinstance(named, str) else (named, None)
    is_answer = parent is not None and _awaits_answer(host, name, parent)
    may_answer = may_answer and not is_forwarded
    if is_answer and not (may_answer and parent and parent.details.get("to_person", "") == person):
        parent, is_answer = None, False
    body: Body = Question(
        text=text, quote=quote or None, is_chat=True, is_forwarded=is_forwarded or None
    )
    if is_answer:
        body = Answer(text=text, quote=quote or None)

    def commit() -> None:
        if parent and (reply_to or is_answer) and (stored := find_message(host, parent.id)):
            host.home.messages.mark_read([stored.row_id], host.clock.wall_ms())
        if in_transaction:
            in_transaction()

    sent = send_items(
        host,
        [name],
        [body],
        re=parent.id if parent and (reply_to or is_answer) else request_id,  # REQUEST-3.
        thread=parent.thread if parent else request_id,
        files=attachments,
        in_transaction=commit,
        from_person=person,
    )
    with suppress(SomaError):  # The message is stored, and the next tick starts the turn.
        tick_unattended_agents(host)
    return sent


def describe_sent(peer: LocalPeer, sent: Sent, person: str = "") -> str:
    """Return the state of a new message, with anything that keeps its recipient from it.

    An invited `person` is not told the reason for a pause, which may quote an error of any turn.
    """
    states = {"delivered": SENT, "queued": "Queued.", "held": "A steward must approve it first."}
    obstacles = [
        (replace(entry, detail="its owner can see why") if person else entry).describe()
        for entry in explain_sent(peer, sent)
    ]
    return "\n".join([states[sent.state], *sent.warnings, *obstacles])


def require_agent(host: LocalPeer, name: str, person: str = "") -> None:
    """Raise `NotFoundError` unless the owner, or else an invited person, can write to an agent."""
    if not person:
        _require_agent(name, get_authorization(host).list_agents())
    elif name not in (names := list_agents_naming(host, person)):
        remedy = f"choose from {', '.join(names)}" if names else "ask the owner to add you to one"
        raise NotFoundError(f"you cannot write to {one_line(name, 40) or 'any agent'}", remedy)


def _require_agent(name: str, names: Sequence[str]) -> None:
    if name not in names:
        remedy = f"choose from {', '.join(names)}" if names else "add one with `peer agent add`"
        raise NotFoundError(f"there is no agent named {one_line(name, 40)}", remedy)


def _choose_parent(host: LocalPeer, name: str, person: str) -> Message | None:
    messages = list_conversation(host, name, _RECENT_MESSAGES, person)
    if not messages:
        return None
    last = messages[-1]
    has_paused = last.at < format_timestamp(host.clock.wall_ms() - _BREAK_MS)
    if has_paused or all(message.sender == name for message in messages):
        messages = list_conversation(host, name, _LONG_THREAD_MESSAGES, person)
    is_over = has_paused and all(message.id != last.thread for message in messages)
    return find_open_question(host, name, messages) or (None if is_over else last)


def _find_named_parent(host: LocalPeer, name: str, prefix: str, person: str) -> Message | str:
    """Return a message, or else the id of a request that has none, such as a routine's run."""
    with open_agent_records(host, name) as agent:
        for peer in filter(None, (host, agent)):
            stored = find_message(peer, prefix)
            if stored and person in ("", stored.from_person, stored.to_person):
                return Mailbox(peer.home, peer.identity).to_message(stored)
        ids = agent.home[RequestStore].list_request_ids(prefix) if agent and not person else []
    if len(ids) == 1:
        return ids[0]
    raise NotFoundError(
        f"message {one_line(prefix, 26)} of {name} has not reached {host.name}, or was erased",
        "try again in a minute, or write without replying to it",
    )


class ControlOutcome(NamedTuple):
    """The result of pausing or resuming an agent, or of cancelling its turn.

    Attributes:
        name: The agent's name.
        machine: The name of its host.
        is_confirmed: Whether the agent has answered the order.
        text: A sentence for the user, which names the agent. Another machine may have written it.
        is_applied: Whether the order has taken effect. It has not if there was nothing to cancel.
        order_id: The id of the order to another machine, if one was sent.
    """

    name: str
    machine: str
    is_confirmed: bool
    text: str
    is_applied: bool = False
    order_id: str = ""


def control_agents(
    host: LocalPeer, action: ControlAction, names: Sequence[str] | None = None
) -> list[ControlOutcome]:
    """Pause or resume some of the user's agents, or cancel their turns, on whichever machine.

    Local agents come first, and need no shared folder. Other machines get
    some seconds to confirm; an unconfirmed order takes effect when it arrives.

    Args:
        host: The peer of the user's machine.
        action: `pause`, `resume` or `cancel`.
        names: The agents, or None for all of the user's.

    Returns:
        One outcome for each agent, sorted by name. One's failure does not affect the others.

    Raises:
        NotFoundError: The user has no agent with one of the names.
        HumanNeededError: The caller is an agent.
    """
    require_user(host.caller, f"{action} agents")
    agents = list_agents(host)
    for name in names or ():
        _require_agent(name, [agent.name for agent in agents])
    agents = [agent for agent in agents if names is None or agent.name in names]
    agents.sort(key=lambda agent: not agent.is_local)
    outcomes = [_request_control(host, agent, action) for agent in agents]
    for summary in (agent for agent in agents if agent.is_local):
        with suppress(SomaError):  # The next scheduled tick announces the new state.
            [local] = open_local_agents(host, host.folder, summary.name)
            with closing(local.home):
                tick_agent(local)
    reachable = {agent.name for agent in agents if agent.state != "offline"}

    def is_done() -> bool:
        outcomes[:] = [_add_result(host, outcome) for outcome in outcomes]
        awaited = {entry.name for entry in outcomes if entry.order_id and not entry.is_confirmed}
        return not awaited & reachable

    if not is_done():
        poll(host, is_done)
    return sorted(outcomes)


class PendingOrder(NamedTuple):
    """An order that an agent has not confirmed: its `id`, its `action` and its Unix time in ms."""

    id: str
    action: ControlAction
    at: int


def list_pending_orders(host: LocalPeer, name: str) -> list[PendingOrder]:
    """Return this machine's unconfirmed orders for an agent as a whole, oldest first."""
    orders = []
    for stored in host.home.messages.list_unacknowledged():
        is_order = stored.kind == Control.kind and stored.audience == host.full_address(name)
        if is_order and not host.home.messages.has_reply(stored):
            body = load_stored_item(stored.data, understood=True).body
            if isinstance(body, Control) and body.request is None:
                orders.append(PendingOrder(stored.id, body.action, stored.stored_at))
    return orders


def _request_control(host: LocalPeer, agent: AgentSummary, action: ControlAction) -> ControlOutcome:
    name, machine = agent.name, agent.machine
    try:
        if agent.is_local:
            [local] = open_local_agents(host, host.folder, name)
            with closing(local.home), local.home.transaction():
                result = apply_control(local, action)
            return ControlOutcome(name, machine, True, result.text, result.is_applied)
        sent = send_items(host, [name], [Control(action=action)], priority=1)
    except SomaError as error:
        return ControlOutcome(name, machine, False, f"cannot {action} {name}: {error}")
    text = f"{name} has not confirmed the order to {action}, which applies once {machine} gets it"
    return ControlOutcome(name, machine, False, text, order_id=sent.ids[0])


def _add_result(host: LocalPeer, outcome: ControlOutcome) -> ControlOutcome:
    for reply in host.home.messages.list_thread(outcome.order_id) if outcome.order_id else ():
        if reply.author == host.full_address(outcome.name) and reply.understood:
            result = load_stored_item(reply.data, understood=True).body
            if isinstance(result, ControlResult):
                return outcome._replace(
                    is_confirmed=True, text=result.text, is_applied=result.is_applied
                )
    return outcome
