"""`peer message trace`: show how far messages have got, and what they have led to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from peer.bus.mail.message import Message
from peer.home.agent_facts import load_turn_origin
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count, format_minute, truncate
from peer.interfaces import reading
from peer.interfaces.formatting import output
from peer.interfaces.handle import PeerHandle
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Id
from peer.trust.governance.home_peers import has_agents
from peer.trust.policy import is_hidden_from_caller
from soma_protocol.errors import NotFoundError, ShareError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.bus.mail.trace import Event, Trace

PREVIEW_CHARS = 36
_EVENT_LABELS = {
    "woken": "session woken",
    "withheld": "not woken",
    "wake-failed": "wake failed",
}


@operation(
    "message trace",
    callers=("agent",),
    is_query=True,
    examples=["peer message trace", "peer message trace k3vab2c7"],
)
def trace(peer: PeerHandle, id: Id | None = None) -> Result[Trace | list[Message]]:
    """Trace a message and its request, or list pending ones.

    A "queued" message is still in this home, a "delivered" one is in the shared folder, a "held"
    one needs an approval, and an "expired" one was not received in time.

    Note: Without ID, the messages that their recipients have not confirmed are listed. If agents
    have a part in a message, its whole request is shown as a tree: who asked whom, and each turn
    with its calls, changed files, time and cost. For a session, the history says whether it was
    woken and has read the message.
    """
    if id is None:
        messages = reading.list_outbox(peer)
        return Result(messages, _format_outbox(messages, peer.name))
    if peer.caller.is_agent or get_agent_name(peer.caller) or not has_agents(peer.local):
        history, warnings = _trace_delivery(peer, id)
        return Result(history, _format_trace(history), warnings)
    from peer.agents.replication.receive import refresh_copies
    from peer.agents.requests.tree import trace_request
    from peer.interfaces.formatting.requests import format_request

    copy_warning = refresh_copies(peer.local)
    try:
        history, warnings = _trace_delivery(peer, id)
    except NotFoundError:
        if (recorded := _trace_agent_message(peer.local, id)) is None:
            raise
        history, warnings = recorded, []
    warnings = warnings or [*filter(None, [copy_warning])]
    request = trace_request(peer.local, history.id)
    if request is None:
        return Result(history, _format_trace(history), warnings)
    lines = [*_format_trace(history), "", *format_request(request)]
    return Result(history, lines, warnings, json=history.to_json() | {"request": request.to_json()})


def _trace_delivery(peer: PeerHandle, id: str) -> tuple[Trace, list[str]]:
    try:
        return trace_message(peer, id, check_share=True), []
    except ShareError as error:
        return trace_message(peer, id), [f"this history is as of the last sync: {error}"]


def _trace_agent_message(host: LocalPeer, id: str) -> Trace | None:
    """Return the history of a message that only the user's agents have, or None."""
    from peer.agents.requests.records import TeamRecords
    from peer.bus.mail.trace import build_trace

    def read(agent: LocalPeer) -> Trace | None:
        with suppress(NotFoundError):
            return build_trace(agent.home, agent.identity, agent.home.messages.get(id))
        return None

    with closing(TeamRecords(host)) as records:
        mail = records.find_mail(id)
        names = (mail.message.to, *records.agents) if mail else ()
        return next(filter(None, (records.read(name, read) for name in names)), None)


def trace_message(peer: PeerHandle, id: str, *, check_share: bool = False) -> Trace:
    """Return an item's delivery state and history, as known to this peer.

    Args:
        peer: The sender or the recipient.
        id: The item's id or a prefix of it.
        check_share: Also read the latest events in the recipient's sessions from its receipt.

    Raises:
        NotFoundError: The id is unknown.
        ShareError: `check_share` is set, and the shared folder cannot be read.
    """
    from peer.bus.mail.trace import build_trace, explain_trace, fetch_reported_events

    if load_turn_origin(peer.home).is_confined and peer.caller.is_agent:
        reading.get_message(peer, id)  # It refuses a message of another request.
    message = peer.home.messages.get(id, cancelled=True)
    reported = fetch_reported_events(peer.local, message) if check_share else []
    history = build_trace(
        peer.home,
        peer.identity,
        message,
        reported,
        lambda stored: is_hidden_from_caller(peer.local, stored.author, item_id=stored.id),
    )
    if not check_share or message.author != peer.address or message.auto:
        return history
    sent = reading.open_mailbox(peer).to_message(message)
    to_session = sent.details.get("to_session", "")
    if sent.re and not to_session:
        return history  # A reply to a person is not meant to wake anybody.
    return replace(history, not_woken=explain_trace(peer.local, history, to_session))


def _format_outbox(messages: list[Message], name: str) -> Iterator[str]:
    """Yield the pending messages, grouped by recipient."""
    if not messages:
        yield f"All messages from {name} have been received"
    for recipient in dict.fromkeys(message.to for message in messages):
        pending = [message for message in messages if message.to == recipient]
        yield f"{output.bold(recipient)}  {format_count(len(pending), 'message')}"
        yield from _format_recipient_messages(pending)


def _format_recipient_messages(messages: list[Message]) -> Iterator[str]:
    """Yield one recipient's messages, showing each cause of delay once per run of messages."""
    last_cause = None
    for message in messages:
        if (cause := message.details["explanation"]) != last_cause:
            last_cause = cause
            yield f"  {output.sanitize_line(cause)}"
        text = truncate(output.sanitize_line(message.text[:200]), PREVIEW_CHARS)
        short_id = message.id[: output.ID_CHARS]
        state = "en route" if message.state == "delivered" and "@" in message.to else message.state
        yield f"  {short_id}  {state:<9}  {format_minute(message.at)}  {message.kind}  {text}"


def _format_trace(trace: Trace) -> Iterator[str]:
    """Yield the route, the events, and any reason why no agent was woken."""
    route = " → ".join(map(output.sanitize_line, trace.route or (trace.sender, trace.to)))
    state = _EVENT_LABELS.get(trace.state, trace.state)
    yield f"{trace.id}  {route}  {output.bold(state)}"
    yield from _format_events(trace.events)
    if trace.not_woken:
        yield from trace.not_woken.describe().splitlines()
    if trace.wake_problem:
        problem = output.sanitize_line(trace.wake_problem)
        yield f"The session cannot be woken while it is idle: {problem}"


def _format_events(events: tuple[Event, ...]) -> Iterator[str]:
    for event in events:
        timestamp = event.at.replace("T", " ").removesuffix("Z")
        label = _EVENT_LABELS.get(event.what, event.what)
        yield f"  {output.dim(timestamp)}  {label:<13} {output.sanitize_line(event.where)}"
