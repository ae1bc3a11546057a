"""Trace the delivery of a message, as far as the local home can know it.

The sender knows when a message was queued, written to the shared folder and acknowledged. The
recipient knows when it was received, processed and read. A full trace adds the events of other
identities in the same home, and the current state of the page and receipt in the shared folder.
Only the recipient's own trace shows whether the message was read.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from peer.core.shared_folder import call_with_timeout, open_share
from peer.core.text import JsonModel, format_timestamp
from peer.mail.mailbox import ALL, Mailbox
from peer.storage import Home, open_home_in, statistics
from peer.storage.messages import StoredMessage
from peer.storage.paths import Identity, get_home_root, list_identities
from soma_protocol import canonical
from soma_protocol.errors import (
    HomeError,
    MissingError,
    NotFoundError,
    RuleError,
    ShareDeniedError,
    ShareError,
    SpecialFileError,
)
from soma_protocol.names import to_short_name
from soma_protocol.peer_documents import Receipt, verify_receipt
from soma_protocol.records import record
from soma_registry import inbox, layout, outbox
from soma_registry.interface import Share
from soma_registry.layout import PageName
from soma_registry.peer_folder import try_read_receipt

_FINAL_STATES = ("expired", "cancelled", "dropped")  # The message is no longer resent.


@record
class Event(JsonModel):
    """One step in the delivery of a message.

    Attributes:
        at: The time, in UTC.
        what: The event type; see `Trace`.
        where: The place or peer where it happened.
    """

    at: str
    what: str
    where: str


@record
class PeerTrace(JsonModel):
    """A message's events in another local identity's home; empty if it has not arrived there."""

    peer: str
    events: tuple[Event, ...]


@record
class FolderFact(JsonModel):
    """An observation about a message's page or receipt in the shared folder.

    Attributes:
        what: `placed`, `missing`, `gone`, `received`, `processed`, `refused` or `waits`.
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
            clusters there are also `published` and `carried` (handled by a bridge).
        other_sides: The events of other identities in the same home.
        share: The state of the shared folder, or None if it was not inspected.
        route: For an item from another cluster, its author and the bridges that forwarded it, as
            reported by the last bridge.
    """

    id: str
    sender: str
    to: str
    state: str
    events: tuple[Event, ...]
    other_sides: tuple[PeerTrace, ...]
    share: FolderInspection | None
    route: tuple[str, ...] = ()


def trace_message(home: Home, identity: Identity, message: StoredMessage) -> Trace:
    """Return the delivery history of a message from the local home's records.

    Args:
        home: The local home.
        identity: Its identity.
        message: A message that it sent or received.
    """
    answered: list[_RawEvent] = [
        (stored.stored_at, "answered", f"by {reply.sender}, {stored.id[:8]}")
        for stored, reply in Mailbox(home, identity).list_replies(message)
    ]
    route, bridge_events = _reconstruct_route(home, identity, message)
    if message.is_local and _is_cross_cluster(identity, message):
        bridge_events = _list_bridge_events(home, identity, message)
    events = _build_events(identity, message, [*answered, *bridge_events])
    states = [event.what for event in events]
    # A bridge's receipt may arrive after the recipient's.
    if {"acknowledged", "quarantined"} & set(states):
        states = [state for state in states if state not in ("delivered", "carried")]
    held = "held" if message.state == "asked" else None
    return Trace(
        id=message.id,
        sender=to_short_name(message.author, identity.cluster),
        to=to_short_name(message.audience, identity.cluster),
        state=held or (message.state if message.state in _FINAL_STATES else states[-1]),
        events=events,
        other_sides=(),
        share=None,
        route=route,
    )


def _is_cross_cluster(identity: Identity, message: StoredMessage) -> bool:
    return "@" in to_short_name(message.audience, identity.cluster)


def _list_bridge_events(home: Home, identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    """Return the events of handing an outgoing message to bridges."""
    events: list[_RawEvent] = []
    for address, written_ms, received_ms in home.relays.list_outgoing_relays(message.id):
        bridge = to_short_name(address, identity.cluster)
        events += [
            (written_ms, "delivered", f"shared folder, for {bridge}"),
            (received_ms, "carried", bridge),
        ]
    return events


def _reconstruct_route(
    home: Home, identity: Identity, message: StoredMessage
) -> tuple[tuple[str, ...], list[_RawEvent]]:
    """Return the route and events of an item from another cluster; both empty for a local one."""
    if message.author.endswith(f"@{identity.cluster}"):
        return (), []
    relay = home.relays.get_first_relay(message.id)
    if relay is None:
        return (), []
    item = canonical.decode(message.data)
    relay_item = canonical.decode(relay)
    path = [message.author, *relay_item["body"].get("path", ()), relay_item["author"]]
    route = tuple(to_short_name(address, identity.cluster) for address in path)
    first_event = "published" if message.audience == ALL else "queued"
    return route, [
        (item["at"], first_event, route[0]),
        (relay_item["at"], "carried", f"by {route[-1]}"),
    ]


def build_full_trace(
    home: Home, identity: Identity, folder: str, message: StoredMessage, *, check_folder: bool
) -> Trace:
    """Trace a message in this home, in other local identities and in the shared folder.

    Args:
        home: The local home.
        identity: Its identity.
        folder: The identity's directory.
        message: A message that it sent or received.
        check_folder: Whether to inspect the shared folder.
    """
    root = get_home_root(folder)
    inspection = None
    if check_folder:
        inspection = inspect_shared_folder(
            open_share(identity.share, identity.name), home, identity, message
        )
    sides = tuple(trace_other_identities(root, identity, message))
    return replace(trace_message(home, identity, message), other_sides=sides, share=inspection)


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
            events = _build_events(other, stored, [])
            yield PeerTrace(other.name, tuple(event for event in events if event.what != "read"))


def inspect_shared_folder(
    share: Share, home: Home, identity: Identity, message: StoredMessage
) -> FolderInspection:
    """Look for a direct message's page and receipt in the shared folder.

    Args:
        share: The shared folder.
        home: The local home.
        identity: Its identity.
        message: The message. Broadcasts and cross-cluster messages yield no facts.
    """
    position = statistics.get_item_position(home.db, message.row_id)
    if position is None or message.audience == ALL or _is_cross_cluster(identity, message):
        return FolderInspection(None, ())
    try:
        facts = call_with_timeout(lambda: _collect_facts(share, identity, message, position))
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
            page_facts.append(("gone", inbox.page_path(recipient, page), text, None))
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
            yield "placed", inbox.page_path(recipient, page), text, None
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
            "placed",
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
    data = try_read_receipt(share, recipient, cluster, author)
    if data is None:
        yield "waits", path, f"{recipient} has not confirmed any message from {author} yet", None
        return
    try:
        receipt = verify_receipt(data, network, message.audience, message.author)
    except RuleError as error:
        yield "refused", path, f"the file is not a valid receipt: {error}", None
        return
    status, text = _describe_page_status(receipt, *position)
    text = f"receipt {receipt.n} from {recipient}: {text}"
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
            return "waits", "damaged in transit"
    return "waits", "this message is not acknowledged yet"


def _build_events(
    identity: Identity, message: StoredMessage, extra_events: list[_RawEvent]
) -> tuple[Event, ...]:
    own_events = (
        _list_sender_events(identity, message)
        if message.is_local
        else _list_recipient_events(identity, message)
    )
    events = sorted(
        (event for event in [*own_events, *extra_events] if event[0] is not None),
        key=lambda event: event[0] or 0,
    )
    return tuple(
        Event(format_timestamp(timestamp_ms or 0), event_type, location)
        for timestamp_ms, event_type, location in events
    )


def _list_sender_events(identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    recipient = to_short_name(message.audience, identity.cluster)
    location = "feed" if message.audience == ALL else f"shared folder, for {recipient}"
    events: list[_RawEvent] = [
        (message.stored_at, "queued", f"home of {identity.name}"),
    ]
    if not _is_cross_cluster(identity, message):
        events.append((message.placed_at, "delivered", location))
    if message.refused:
        events.append(
            (message.covered_at, "quarantined", f"refused by {recipient}, rule {message.refused}")
        )
        return events
    home = f"home of {identity.name}"
    events += [(message.expired_at, "expired", home), (message.cancelled_at, "cancelled", home)]
    # Pages are pruned before messages, after which the message row holds the time.
    acknowledged_ms = message.covered_at or message.processed_at
    events.append((acknowledged_ms, "acknowledged", f"receipt from {recipient}"))
    if message.covered_at is not None:
        events.append((message.page_processed_at, "processed", recipient))
    return events


def _list_recipient_events(identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    home = f"home of {identity.name}"
    outcome = "quarantined" if message.state == "set-aside" else "processed"
    return [
        (message.stored_at, "received", home),
        (message.processed_at, outcome, home),
        (message.read_at, "read", home),
    ]
