"""Trace the delivery of a message, as far as the local home can know it.

The sender knows when a message was queued, written to the shared folder and acknowledged. The
recipient knows when it was received, processed and read.

The events in the recipient's agent sessions (routing, wake-up and reading) reach the sender in
receipts. A tick stops fetching a receipt once everything is acknowledged, so a trace takes them
from the receipt in the shared folder. Tracing writes nothing.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.bus.delivery.progress import extract_reported_events
from peer.bus.mail.hooks import get_routing
from peer.bus.mail.mailbox import ALL, RESTRICTED, Mailbox
from peer.bus.mail.message import FYI_PRIORITY
from peer.bus.mail.wake_reasons import DESCRIPTIONS
from peer.bus.mail.wake_report import NotWoken, explain_recipient
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.mail.message_events import (
    CONTINUED,
    EVENT_TYPES,
    READ,
    ROUTED,
    WAKE_FAILED,
    WITHHELD,
    WOKEN,
    MessageEvent,
)
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import Identity
from peer.home.text import JsonModel, format_timestamp
from soma_protocol import canonical
from soma_protocol.errors import (
    RuleError,
)
from soma_protocol.names import to_short_name
from soma_protocol.peer_documents import verify_receipt
from soma_protocol.records import record
from soma_registry.peer_folder import try_read_receipt

_SHARE_TIMEOUT_MS = 5_000
_FINAL_STATES = ("expired", "cancelled", "dropped")  # The message is no longer resent.
_UNSENT_STATES = ("held", "dropped", "expired")  # A reply in these states was never delivered.
# The first of these events that a message has is its state, whatever the clocks of two peers say.
_DECISIVE_EVENTS = ("quarantined", "answered", READ, CONTINUED, WOKEN)


@record
class Event(JsonModel):
    """One step in the delivery of a message.

    Attributes:
        at: The time, in UTC.
        what: The event type; see `Trace`.
        where: The place or peer where it happened.
        session: The name of the recipient's agent session, if one was involved and is known.
        reason: For `withheld`, the code of the reason, such as `untrusted` or `hourly-limit`.
    """

    at: str
    what: str
    where: str
    session: str | None = None
    reason: str | None = None


@record
class Trace(JsonModel):
    """The delivery history of a message.

    Attributes:
        state: The latest delivery state.
        events: Oldest first. The types are `queued`, `delivered`, `acknowledged`, `received`,
            `processed`, `read`, `answered`, `quarantined`, `expired` and `cancelled`. Between
            clusters there are also `published` and `forwarded` (handled by a bridge). In agent
            sessions there are `routed`, `woken` (a turn began), `continued` (an ending turn went
            on), `withheld` (no wake-up was attempted) and `wake-failed`.
        route: For an item from another cluster, its author and the bridges that forwarded it, as
            reported by the last bridge.
        wake_problem: For an unread message, the reason why its idle session cannot be woken.
        unverified: Whether only a bridge vouches for the sender. `route` then marks its name.
        not_woken: For a sent message, why it woke no agent, if the shared folder was inspected.
    """

    id: str
    sender: str
    to: str
    state: str
    events: tuple[Event, ...]
    route: tuple[str, ...] = ()
    wake_problem: str | None = None
    unverified: bool = False
    not_woken: NotWoken | None = None


def build_trace(
    home: Home,
    identity: Identity,
    message: StoredMessage,
    reported_events: list[MessageEvent] | None = None,
    is_hidden: Callable[[StoredMessage], bool] = lambda message: False,
) -> Trace:
    """Return the delivery history of a message from the local home's records.

    Args:
        home: The local home.
        identity: Its identity.
        message: A message that it sent or received.
        reported_events: The session events of a sent message in a receipt that is not stored yet.
        is_hidden: Whether the reader may not see a message's text, such as its session's name.
    """
    answered: list[_RawEvent] = []
    mailbox = Mailbox(home, identity)
    for stored, reply in mailbox.list_replies(message) if mailbox.is_settled(message) else ():
        author = reply.sender if is_hidden(stored) else reply.sender_address
        is_progress = reply.details.get("is_interim") and reply.priority == FYI_PRIORITY
        if stored.state not in _UNSENT_STATES and not is_progress:
            answered.append((stored.stored_at, "answered", f"by {author}, {stored.id[:8]}"))
    route, bridge_events = _reconstruct_route(home, identity, message, is_hidden(message))
    if message.is_local and _is_cross_cluster(identity, message):
        bridge_events = _list_bridge_events(home, identity, message)
    session_events = home.message_events.list_events(message.id)
    if reported_events:  # A folder may serve a receipt that is older than the stored one.
        session_events = _merge_events(session_events, reported_events)
    events = _build_events(identity, message, [*answered, *bridge_events], session_events)
    states = [event.what for event in events]
    decisive = next((state for state in _DECISIVE_EVENTS if state in states), None)
    last_session_state = next((state for state in states[::-1] if state in EVENT_TYPES), None)
    # A bridge's receipt may arrive after the recipient's.
    if {"acknowledged", "quarantined"} & set(states):
        states = [state for state in states if state not in ("delivered", "forwarded")]
    held = "held" if message.state == "held" else None
    final = message.state if message.state in (*_FINAL_STATES, RESTRICTED) else None
    may_wake = not decisive and message.audience != ALL
    return Trace(
        id=message.id,
        sender=to_short_name(message.author, identity.cluster),
        to=RESTRICTED
        if message.is_restricted
        else to_short_name(message.audience, identity.cluster),
        state=held or final or decisive or last_session_state or states[-1],
        events=events,
        route=route,
        unverified=bool(route) and Mailbox(home, identity).is_author_unverified(message),
        wake_problem=get_routing(home, message.id).wake_problem if may_wake else None,
    )


def find_delivery_state(home: Home, identity: Identity, message: StoredMessage) -> str:
    """Return the state of a sent message's trace up to `acknowledged`, without reading its thread.

    A question that has no recipient yet is `unassigned`.
    """
    if message.state in ("held", "unassigned", *_FINAL_STATES, RESTRICTED):
        return message.state
    events = _list_sender_events(identity, message)
    if _is_cross_cluster(identity, message):
        events += _list_bridge_events(home, identity, message)
    reached = {event_type for timestamp_ms, event_type, _ in events if timestamp_ms is not None}
    stages = ("quarantined", "acknowledged", "forwarded", "delivered")
    return next((stage for stage in stages if stage in reached), "queued")


def _merge_events(first: list[MessageEvent], second: list[MessageEvent]) -> list[MessageEvent]:
    """Return the latest event of each type and session in two lists."""
    events = sorted([*first, *second], key=lambda event: (event.at, EVENT_TYPES.index(event.event)))
    return list({(event.event, event.session): event for event in events}.values())


def _is_cross_cluster(identity: Identity, message: StoredMessage) -> bool:
    return "@" in to_short_name(message.audience, identity.cluster)


def _list_bridge_events(home: Home, identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    """Return the events of handing an outgoing message to bridges."""
    events: list[_RawEvent] = []
    for address, written_ms, received_ms in home.relays.list_outgoing_relays(message.id):
        bridge = to_short_name(address, identity.cluster)
        events += [
            (written_ms, "delivered", f"shared folder, for {bridge}"),
            (received_ms, "forwarded", bridge),
        ]
    return events


def _reconstruct_route(
    home: Home, identity: Identity, message: StoredMessage, is_hidden: bool
) -> tuple[tuple[str, ...], list[_RawEvent]]:
    """Return the route and events of an item from another cluster; both empty for a local one."""
    if message.author.endswith(f"@{identity.cluster}"):
        return (), []
    relay = next(iter(home.relays.list_first_relays(message.id)), None)
    if relay is None:
        return (), []
    item = canonical.decode(message.data)
    relay_item = canonical.decode(relay)
    path = [*relay_item["body"].get("path", ()), relay_item["author"]]
    shown = Mailbox(home, identity).to_message(message)
    author = shown.sender if is_hidden else shown.sender_label
    route = (author, *(to_short_name(address, identity.cluster) for address in path))
    first_event = "published" if message.audience == ALL else "queued"
    return route, [
        (item["at"], first_event, route[0]),
        (relay_item["at"], "forwarded", f"by {route[-1]}"),
    ]


def explain_trace(peer: LocalPeer, trace: Trace, to_session: str) -> NotWoken | None:
    """Return why a sent message has woken no agent so far, or None if it has or still may.

    Args:
        peer: The sender.
        trace: The message's history, with the events of the latest receipt.
        to_session: The session or program that the message names, or "".
    """
    if trace.state in (*_DECISIVE_EVENTS, *_FINAL_STATES, "held", "queued"):
        return None
    events = [event for event in trace.events if event.what in (ROUTED, WITHHELD, WAKE_FAILED)]
    if events and events[-1].reason in DESCRIPTIONS:
        return NotWoken(trace.to, events[-1].reason or "")
    return explain_recipient(peer, trace.to, (events[-1].session if events else "") or to_session)


def fetch_reported_events(peer: LocalPeer, message: StoredMessage) -> list[MessageEvent]:
    """Return the session events of a sent message from its recipient's receipt, if that is valid.

    Raises:
        ShareError: If the shared folder cannot be read.
    """
    home, identity = peer.home, peer.identity
    recipient = peer.short_name(message.audience)
    if message.delivered_at is None or message.audience == ALL or "@" in recipient:
        return []
    share = peer.with_deadline(peer.clock.monotonic_ms() + _SHARE_TIMEOUT_MS).share
    data = try_read_receipt(share, recipient, identity.cluster, identity.name)
    try:
        receipt = verify_receipt(data or b"", identity.network, message.audience, identity.address)
    except RuleError:
        return []
    if Mailbox(home, identity).get_key_trust(receipt.reader, receipt.key) != "admitted":
        return []
    return extract_reported_events(home, receipt, peer.clock.wall_ms()).get(message.id, [])


_RawEvent = tuple[int | None, str, str]  # timestamp in ms, event type, location


def _build_events(
    identity: Identity,
    message: StoredMessage,
    extra_events: list[_RawEvent],
    session_events: list[MessageEvent],
) -> tuple[Event, ...]:
    own_events = (
        _list_sender_events(identity, message)
        if message.is_local
        else _list_recipient_events(identity, message)
    )
    if any(event.event == READ for event in session_events):
        own_events = [event for event in own_events if event[1] != READ]
    recipient = to_short_name(message.audience, identity.cluster)
    peer_name = recipient if message.is_local else identity.name
    timed_events = [
        *_convert_events(own_events),
        *((event.at, _convert_session_event(event, peer_name)) for event in session_events),
        *_convert_events(extra_events),
    ]
    return tuple(event for _, event in sorted(timed_events, key=lambda pair: pair[0]))


def _convert_events(events: list[_RawEvent]) -> list[tuple[int, Event]]:
    """Return the events that have happened, each with its time in milliseconds."""
    return [
        (timestamp_ms, Event(format_timestamp(timestamp_ms), event_type, location))
        for timestamp_ms, event_type, location in events
        if timestamp_ms is not None
    ]


def _convert_session_event(event: MessageEvent, peer_name: str) -> Event:
    location = f"{peer_name}/{event.session}" if event.session else peer_name
    if event.reason in DESCRIPTIONS:
        location += f", because {DESCRIPTIONS[event.reason]}"
    return Event(
        format_timestamp(event.at),
        event.event,
        location,
        session=event.session or None,
        reason=event.reason or None,
    )


def _list_sender_events(identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    recipient = to_short_name(message.audience, identity.cluster)
    location = "feed" if message.audience == ALL else f"shared folder, for {recipient}"
    events: list[_RawEvent] = [
        (message.stored_at, "queued", f"home of {identity.name}"),
    ]
    if not _is_cross_cluster(identity, message):
        events.append((message.delivered_at, "delivered", location))
    if message.refused:
        events.append(
            (
                message.acknowledged_at,
                "quarantined",
                f"refused by {recipient} under {message.refused}",
            )
        )
        return events
    home = f"home of {identity.name}"
    events += [(message.expired_at, "expired", home), (message.cancelled_at, "cancelled", home)]
    # Pages are pruned before messages, after which the message row holds the time.
    acknowledged_ms = message.acknowledged_at or message.processed_at
    events.append((acknowledged_ms, "acknowledged", f"receipt from {recipient}"))
    if message.acknowledged_at is not None:
        events.append((message.page_processed_at, "processed", recipient))
    return events


def _list_recipient_events(identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    home = f"home of {identity.name}"
    if message.is_internal:
        return [(message.stored_at, "delivered", home), (message.read_at, READ, home)]
    outcome = "quarantined" if message.state == "quarantined" else "processed"
    return [
        (message.stored_at, "received", home),
        (message.processed_at, outcome, home),
        (message.read_at, READ, home),
    ]
