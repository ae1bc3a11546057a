"""Trace the delivery of a message, as far as the local home can know it.

The sender knows when a message was queued, written to the shared folder and acknowledged. The
recipient knows when it was received, processed and read. A full trace adds the events of other
identities in the same home, and the current state of the page and receipt in the shared folder.

The events in the recipient's agent sessions (routing, wake-up and reading) reach the sender in
receipts. A tick stops fetching a receipt once everything is acknowledged, so a full trace takes
them from the receipt in the shared folder. Tracing writes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from peer.kernel.base.clock import SystemClock
from peer.kernel.base.local_peer import LocalPeer, open_peer
from peer.kernel.base.text import JsonModel, format_timestamp
from peer.kernel.delivery.progress import extract_reported_events
from peer.kernel.mail.hooks import get_routing
from peer.kernel.mail.mailbox import ALL, RESTRICTED, Mailbox
from peer.kernel.mail.wake_reasons import DESCRIPTIONS
from peer.kernel.mail.wake_report import NotWoken, explain_recipient
from peer.kernel.storage import Home, open_home_in, statistics
from peer.kernel.storage.mail.message_events import (
    CONTINUED,
    EVENT_TYPES,
    READ,
    ROUTED,
    WAKE_FAILED,
    WITHHELD,
    WOKEN,
    MessageEvent,
)
from peer.kernel.storage.mail.messages import StoredMessage
from peer.kernel.storage.paths import Identity, get_home_root, list_identities
from soma_protocol import canonical
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    HomeError,
    MissingError,
    NotFoundError,
    RuleError,
    ShareDeniedError,
    ShareError,
    SpecialFileError,
    UndecryptableError,
)
from soma_protocol.names import to_short_name
from soma_protocol.peer_documents import Receipt, verify_receipt
from soma_protocol.records import record
from soma_registry import inbox, layout, outbox
from soma_registry.interface import Share
from soma_registry.layout import PageName
from soma_registry.peer_folder import read_receipt, try_read_receipt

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
class PeerTrace(JsonModel):
    """A message's events in another local identity's home; empty if it has not arrived there."""

    peer: str
    events: tuple[Event, ...]


@record
class FolderFact(JsonModel):
    """An observation about a message's page or receipt in the shared folder.

    Attributes:
        what: `present`, `missing`, `removed`, `received`, `processed`, `refused` or `unconfirmed`.
        where: The path in the shared folder.
        text: An explanation for the user.
    """

    what: str
    where: str
    text: str


@record
class FolderInspection(JsonModel):
    """The state of a message in the shared folder, or the error in reading it."""

    error: str | None
    facts: tuple[FolderFact, ...]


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
        other_peers: The events of other identities in the same home.
        share: The state of the shared folder, or None if it was not inspected.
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
    other_peers: tuple[PeerTrace, ...]
    share: FolderInspection | None
    route: tuple[str, ...] = ()
    wake_problem: str | None = None
    unverified: bool = False
    not_woken: NotWoken | None = None


def trace_message(
    home: Home,
    identity: Identity,
    message: StoredMessage,
    reported_events: list[MessageEvent] | None = None,
    is_hidden: Callable[[str], bool] = lambda author: False,
) -> Trace:
    """Return the delivery history of a message from the local home's records.

    Args:
        home: The local home.
        identity: Its identity.
        message: A message that it sent or received.
        reported_events: The session events of a sent message in a receipt that is not stored yet.
        is_hidden: Whether the reader may not see an author's text, such as its session's name.
    """
    answered: list[_RawEvent] = []
    for stored, reply in Mailbox(home, identity).list_replies(message):
        author = reply.sender if is_hidden(stored.author) else reply.sender_address
        if stored.state not in _UNSENT_STATES:
            answered.append((stored.stored_at, "answered", f"by {author}, {stored.id[:8]}"))
    route, bridge_events = _reconstruct_route(home, identity, message, is_hidden(message.author))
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
        other_peers=(),
        share=None,
        route=route,
        unverified=bool(route) and Mailbox(home, identity).is_author_unverified(message),
        wake_problem=get_routing(home, message.id).wake_problem if may_wake else None,
    )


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


def build_full_trace(
    home: Home,
    identity: Identity,
    folder: str,
    message: StoredMessage,
    *,
    check_folder: bool,
    is_hidden: Callable[[str], bool],
) -> Trace:
    """Trace a message in this home, in other local identities and in the shared folder.

    Args:
        home: The local home.
        identity: Its identity.
        folder: The identity's directory.
        message: A message that it sent or received.
        is_hidden: See `trace_message`.
        check_folder: Whether to inspect the shared folder.
    """
    root = get_home_root(folder)
    inspection = None
    reported_events = None
    if check_folder:
        peer = open_peer(folder, identity, home=home, defer_key=True)
        share = peer.with_deadline(peer.clock.monotonic_ms() + _SHARE_TIMEOUT_MS).share
        inspection = inspect_shared_folder(share, home, identity, message)
        if message.is_local and inspection.facts:
            reported_events = fetch_reported_events(share, home, identity, message)
    sides = tuple(trace_other_identities(root, identity, message))
    trace = trace_message(home, identity, message, reported_events, is_hidden)
    return replace(trace, other_peers=sides, share=inspection)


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


def fetch_reported_events(
    share: Share, home: Home, identity: Identity, message: StoredMessage
) -> list[MessageEvent]:
    """Return the session events of a sent message from the receipt in the shared folder.

    Args:
        share: The shared folder.
        home: The local home.
        identity: Its identity.
        message: A direct message to a peer of the local cluster.

    Returns:
        No events if the receipt is unavailable or not signed with the recipient's current key.
    """
    recipient = to_short_name(message.audience, identity.cluster)
    try:
        data = try_read_receipt(share, recipient, identity.cluster, identity.name)
        receipt = verify_receipt(data or b"", identity.network, message.audience, identity.address)
    except (ShareError, RuleError):
        return []
    if Mailbox(home, identity).get_key_trust(receipt.reader, receipt.key) != "admitted":
        return []
    return extract_reported_events(home, receipt, SystemClock().wall_ms()).get(message.id, [])


def trace_other_identities(
    home_dir: str, identity: Identity, message: StoredMessage
) -> Iterator[PeerTrace]:
    """Yield a message's events from the other local identities that sent or should receive it.

    Args:
        home_dir: The directory that holds all identities.
        identity: The identity that is tracing, which is skipped.
        message: The message.
    """
    errors: list[HomeError] = []
    for folder, other in list_identities(home_dir, "peers", errors=errors):
        if message.is_local:
            is_party = message.audience in (ALL, other.address)
        else:
            is_party = other.address == message.author
        if other.network != identity.network or other.address == identity.address or not is_party:
            continue
        try:
            stored = open_home_in(folder).messages.get(message.id)
        except NotFoundError:
            yield PeerTrace(other.name, ())
        except HomeError:
            continue
        else:
            events = _build_events(other, stored, [], [])
            yield PeerTrace(other.name, tuple(event for event in events if event.what != READ))


def inspect_shared_folder(
    share: Share, home: Home, identity: Identity, message: StoredMessage
) -> FolderInspection:
    """Look for a direct message's page and receipt in the shared folder.

    Args:
        share: The shared folder.
        home: The local home.
        identity: Its identity.
        message: The message. Broadcasts, internal and cross-cluster messages yield no facts.
    """
    position = statistics.get_item_position(home.db, message.row_id)
    is_direct = message.audience != ALL and not message.is_internal
    is_remote = _is_cross_cluster(identity, message) or "@" in to_short_name(
        message.author, identity.cluster
    )
    if position is None or not is_direct or is_remote:
        return FolderInspection(None, ())
    try:
        facts = _collect_facts(share, identity, message, position)
    except ShareError as error:
        return FolderInspection(str(error), ())
    get_key_trust = Mailbox(home, identity).get_key_trust
    return FolderInspection(None, tuple(_verify_fact(fact, get_key_trust) for fact in facts))


_RawEvent = tuple[int | None, str, str]  # timestamp in ms, event type, location
# The status, path, explanation, and the (address, key) of a signer that must be verified.
_RawFact = tuple[str, str, str, tuple[str, str] | None]


def _verify_fact(fact: _RawFact, get_key_trust: Any) -> FolderFact:
    status, path, text, signer = fact
    if signer is not None and get_key_trust(*signer) not in ("admitted", "retired"):
        status = "refused"
        text = "the receipt is signed by a key that does not belong to the recipient"
    return FolderFact(status, path, text)


def _collect_facts(
    share: Share, identity: Identity, message: StoredMessage, position: tuple[str, int]
) -> list[_RawFact]:
    author, recipient = (
        to_short_name(address, identity.cluster) for address in (message.author, message.audience)
    )
    page = PageName(author, position[0][:8], position[1])
    receipt_facts = list(_inspect_receipt(share, identity.network, message, recipient, position))
    page_facts = list(_find_page_files(share, recipient, page))
    is_pending = receipt_facts[0][0] not in ("received", "processed", "refused")
    if message.state in _FINAL_STATES:
        if not page_facts and is_pending:
            text = "the message expired, so its page was removed from the shared folder"
            page_facts.append(("removed", inbox.page_path(recipient, page), text, None))
        return [*page_facts, *([] if is_pending else receipt_facts)]
    if not page_facts and is_pending:
        text = "the message's page is missing; the sender's next tick will write it again"
        page_facts.append(("missing", inbox.page_path(recipient, page), text, None))
    return [*page_facts, *receipt_facts]


def _find_page_files(share: Share, recipient: str, page: PageName) -> Iterator[_RawFact]:
    """Look for a page in the recipient's inbox and in the author's outbox."""
    try:
        sizes = inbox.list_author_pages(share, recipient, page.author).sizes
        if page in sizes:
            text = f"the page is in {recipient}'s inbox, {sizes[page]} bytes"
            yield "present", inbox.page_path(recipient, page), text, None
    except (ShareDeniedError, MissingError, SpecialFileError) as error:
        yield (
            "missing",
            layout.inbox_folder(recipient),
            f"the inbox cannot be listed: {error}",
            None,
        )
    if page in outbox.list_pages(share, page.author, recipient):
        text = f"the page is in {page.author}'s outbox, for {recipient} to fetch"
        yield (
            "present",
            f"{layout.mail_folder(page.author, recipient)}/{layout.outbox_file_name(page)}",
            text,
            None,
        )


def _inspect_receipt(
    share: Share, network: str, message: StoredMessage, recipient: str, position: tuple[str, int]
) -> Iterator[_RawFact]:
    """Yield the status of a page according to the recipient's receipt."""
    author, cluster = message.author.split("@", 1)
    path = layout.receipt_path(recipient, cluster, author)
    try:
        data = read_receipt(share, recipient, cluster, author)
    except UndecryptableError as error:
        yield "refused", path, f"the file is not a valid receipt ({error.violation.rule})", None
        return
    except (MissingError, ShareDeniedError, *INVALID_FILE_ERRORS):
        yield (
            "unconfirmed",
            path,
            f"{recipient} has not confirmed any message from {author} yet",
            None,
        )
        return
    try:
        receipt = verify_receipt(data, network, message.audience, message.author)
    except RuleError as error:
        yield "refused", path, f"the file is not a valid receipt ({error.rule})", None
        return
    status, text = _describe_page_status(receipt, *position)
    text = f"receipt {receipt.seq} from {recipient}: {text}"
    yield status, path, text, (receipt.reader, receipt.key)


def _describe_page_status(receipt: Receipt, epoch: str, seq: int) -> tuple[str, str]:
    for stream in receipt.streams:
        if (stream.epoch, stream.audience) != (epoch, receipt.reader):
            continue
        if rule := next((refused.rule for refused in stream.refused if refused.seq == seq), None):
            return "refused", f"refused by rule {rule}"
        if stream.processed >= seq:
            return "processed", "received and processed"
        if stream.covers(seq):
            return "received", "received, not processed yet"
        if seq in stream.damaged:
            return "unconfirmed", "damaged in transit"
    return "unconfirmed", "this message is not acknowledged yet"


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
                f"refused by {recipient}, rule {message.refused}",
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
