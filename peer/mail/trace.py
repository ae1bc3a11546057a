"""Tracing: where a message is, and how it got there, as far as this home can know.

Its author knows when it was written, delivered and covered by a receipt; its reader when it was
received, processed and read. Beside that stand, apart from it, what the other side's home says
where it is a home of this person, too, and what lies in the shared folder now: the page, and the
receipt. Whether somebody has read it only the reader's own trace tells.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from peer.core.shared_folder import call_with_timeout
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

_FINAL_STATES = ("expired", "cancelled", "dropped")  # nobody offers it any more


@record
class Event(JsonModel):
    """Something that happened to a message: `what`, `where`, and when (UTC)."""

    at: str
    what: str
    where: str


@record
class PeerTrace(JsonModel):
    """What the home of another `peer` says; no events where the message has not arrived."""

    peer: str
    events: tuple[Event, ...]


@record
class FolderFact(JsonModel):
    """What lies in the shared folder now.

    `what` is placed, missing, gone, received, processed, refused or waits; `where` is a path there.
    """

    what: str
    where: str
    text: str


@record
class FolderInspection(JsonModel):
    """The facts, or why the shared folder cannot be looked at."""

    fault: str | None
    facts: tuple[FolderFact, ...]


@record
class Trace(JsonModel):
    """The way of a message, the oldest event first; `share`: None where nobody was to look there.

    Events are queued, delivered, acknowledged, received, processed, read, answered, quarantined,
    expired and cancelled; published and carried of what came from another cluster, whose `way`
    names its author and who brought it from cluster to cluster, as the last of them says. Carried
    is also what goes there, by each member who has it and belongs to another cluster, too.
    """

    id: str
    sender: str
    to: str
    state: str
    events: tuple[Event, ...]
    other_sides: tuple[PeerTrace, ...]
    share: FolderInspection | None
    way: tuple[str, ...] = ()


def trace_message(home: Home, identity: Identity, message: StoredMessage) -> Trace:
    """What this home knows of the way of an item."""
    answered: list[_RawEvent] = [
        (stored.stored_at, "answered", f"by {said.sender}, {stored.id[:8]}")
        for stored, said in Mailbox(home, identity).list_replies(message)
    ]
    way, carried = _reconstruct_route(home, identity, message)
    if message.is_local and _is_cross_cluster(identity, message):
        carried = _list_bridge_events(home, identity, message)
    events = _build_events(identity, message, [*answered, *carried])
    told = [one.what for one in events]
    if {"acknowledged", "quarantined"} & set(told):  # a carrier may be heard of after the reader
        told = [one for one in told if one not in ("delivered", "carried")]
    held = "held" if message.state == "asked" else None
    return Trace(
        id=message.id,
        sender=to_short_name(message.author, identity.cluster),
        to=to_short_name(message.audience, identity.cluster),
        state=held or (message.state if message.state in _FINAL_STATES else told[-1]),
        events=events,
        other_sides=(),
        share=None,
        way=way,
    )


def _is_cross_cluster(identity: Identity, message: StoredMessage) -> bool:
    return "@" in to_short_name(message.audience, identity.cluster)


def _list_bridge_events(home: Home, identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    """Which members got a message to bring it to another cluster, and have it."""
    found: list[_RawEvent] = []
    for to, placed, received in home.relays.list_outgoing_relays(message.id):
        by = to_short_name(to, identity.cluster)
        found += [(placed, "delivered", f"shared folder, for {by}"), (received, "carried", by)]
    return found


def _reconstruct_route(
    home: Home, identity: Identity, message: StoredMessage
) -> tuple[tuple[str, ...], list[_RawEvent]]:
    """Over whom an item came from another cluster, and when; nothing where it is from here."""
    if message.author.endswith(f"@{identity.cluster}"):
        return (), []
    relay = home.relays.get_first_relay(message.id)
    if relay is None:
        return (), []
    said = canonical.decode(message.data)
    brought = canonical.decode(relay)
    path = [message.author, *brought["body"].get("path", ()), brought["author"]]
    way = tuple(to_short_name(one, identity.cluster) for one in path)
    first = "published" if message.audience == ALL else "queued"
    return way, [(said["at"], first, way[0]), (brought["at"], "carried", f"by {way[-1]}")]


def build_full_trace(
    home: Home, identity: Identity, folder: str, message: StoredMessage, *, check_folder: bool
) -> Trace:
    """The same with what other homes say, and with what lies in the shared folder, if to `look`.

    `folder` is the identity's directory.
    """
    root = get_home_root(folder)
    looked = None
    if check_folder:
        from peer.core.shared_folder import open_share

        looked = inspect_shared_folder(
            open_share(identity.share, identity.name), home, identity, message
        )
    sides = tuple(trace_other_identities(root, identity, message))
    return replace(trace_message(home, identity, message), other_sides=sides, share=looked)


def trace_other_identities(
    home_dir: str, identity: Identity, message: StoredMessage
) -> Iterator[PeerTrace]:
    """What other identities of the same home say of an item that they wrote or should receive."""
    faults: list[HomeError] = []
    for folder, other in list_identities(home_dir, "peers", errors=faults):
        wanted = message.audience in (ALL, other.address) if message.is_local else True
        is_party = wanted and (message.is_local or other.address == message.author)
        if other.network != identity.network or other.address == identity.address or not is_party:
            continue
        try:
            seen = open_home_in(folder).messages.get(message.id)
        except NotFoundError:
            yield PeerTrace(other.name, ())
        except HomeError:
            continue
        else:
            events = _build_events(other, seen, [])
            yield PeerTrace(other.name, tuple(event for event in events if event.what != "read"))


def inspect_shared_folder(
    share: Share, home: Home, identity: Identity, message: StoredMessage
) -> FolderInspection:
    """What lies in the shared folder now of a message to one reader."""
    position = statistics.get_item_position(home.db, message.row_id)
    if position is None or message.audience == ALL or _is_cross_cluster(identity, message):
        return FolderInspection(None, ())
    try:
        facts = call_with_timeout(lambda: _collect_facts(share, identity, message, position))
    except ShareError as error:
        return FolderInspection(str(error), ())
    trusted = Mailbox(home, identity).get_key_trust
    return FolderInspection(None, tuple(_verify_fact(fact, trusted) for fact in facts))


_RawEvent = tuple[int | None, str, str]  # when, what, where
_RawFact = tuple[
    str, str, str, tuple[str, str] | None
]  # what, where, text, who must have signed it


def _verify_fact(fact: _RawFact, get_key_trust: Any) -> FolderFact:
    what, where, text, signer = fact
    if signer is not None and get_key_trust(*signer) not in ("admitted", "retired"):
        what = "refused"
        text = "the receipt there is signed by a key that is not its reader's"
    return FolderFact(what, where, text)


def _collect_facts(
    share: Share, identity: Identity, message: StoredMessage, position: tuple[str, int]
) -> list[_RawFact]:
    author, reader = (
        to_short_name(a, identity.cluster) for a in (message.author, message.audience)
    )
    page = PageName(author, position[0][:8], position[1])
    said = list(_inspect_receipt(share, identity.network, message, reader, position))
    files = list(_find_page_files(share, reader, page))
    waits = said[0][0] not in ("received", "processed", "refused")
    if message.state in _FINAL_STATES:
        if not files and waits:
            text = "its page was removed from the shared folder, because it had expired"
            files.append(("gone", inbox.page_path(reader, page), text, None))
        return [*files, *([] if waits else said)]
    if not files and waits:
        text = "its page is not there; the next tick of its author puts it there again"
        files.append(("missing", inbox.page_path(reader, page), text, None))
    return [*files, *said]


def _find_page_files(share: Share, recipient: str, page: PageName) -> Iterator[_RawFact]:
    """The page in its reader's inbox, or in its author's outbox to be fetched."""
    try:
        sizes = inbox.list_author_pages(share, recipient, page.author).sizes
        if page in sizes:
            text = f"its page is in the inbox of {recipient}, {sizes[page]} bytes"
            yield "placed", inbox.page_path(recipient, page), text, None
    except (ShareDeniedError, MissingError, SpecialFileError) as error:
        yield (
            "missing",
            layout.inbox_folder(recipient),
            f"the inbox cannot be listed: {error}",
            None,
        )
    if page in outbox.list_pages(share, page.author, recipient):
        text = f"its page is in the outbox of {page.author}, for {recipient} to fetch"
        yield (
            "placed",
            f"{layout.mail_folder(page.author, recipient)}/{layout.outbox_file_name(page)}",
            text,
            None,
        )


def _inspect_receipt(
    share: Share, network: str, message: StoredMessage, recipient: str, position: tuple[str, int]
) -> Iterator[_RawFact]:
    """What the reader's receipt for the author says of the page."""
    author, cluster = message.author.split("@", 1)
    where = layout.receipt_path(recipient, cluster, author)
    data = try_read_receipt(share, recipient, cluster, author)
    if data is None:
        yield "waits", where, f"{recipient} has not confirmed anything of {author} yet", None
        return
    try:
        receipt = verify_receipt(data, network, message.audience, message.author)
    except RuleError as error:
        yield "refused", where, f"the file there is no receipt: {error}", None
        return
    what, text = _describe_page_status(receipt, *position)
    text = f"receipt {receipt.n} of {recipient} says {text}"
    yield what, where, text, (receipt.reader, receipt.key)


def _describe_page_status(receipt: Receipt, epoch: str, seq: int) -> tuple[str, str]:
    for line in receipt.streams:
        if (line.epoch, line.audience) != (epoch, receipt.reader):
            continue
        if rule := next((refused.rule for refused in line.refused if refused.seq == seq), None):
            return "refused", f"refused by rule {rule}"
        if line.processed >= seq:
            return "processed", "received and processed"
        if line.covers(seq):
            return "received", "received, not processed yet"
        if seq in line.damaged:
            return "waits", "damaged on the way"
    return "waits", "nothing about it yet"


def _build_events(
    identity: Identity, message: StoredMessage, extra_events: list[_RawEvent]
) -> tuple[Event, ...]:
    found = (
        _list_sender_events(identity, message)
        if message.is_local
        else _list_recipient_events(identity, message)
    )
    events = sorted(
        (e for e in [*found, *extra_events] if e[0] is not None), key=lambda e: e[0] or 0
    )
    return tuple(Event(format_timestamp(at or 0), what, where) for at, what, where in events)


def _list_sender_events(identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    to = to_short_name(message.audience, identity.cluster)
    place = "feed" if message.audience == ALL else f"shared folder, for {to}"
    events: list[_RawEvent] = [
        (message.stored_at, "queued", f"home of {identity.name}"),
    ]
    if not _is_cross_cluster(identity, message):
        events.append((message.placed_at, "delivered", place))
    if message.refused:
        events.append(
            (message.covered_at, "quarantined", f"refused by {to}, rule {message.refused}")
        )
        return events
    home = f"home of {identity.name}"
    events += [(message.expired_at, "expired", home), (message.cancelled_at, "cancelled", home)]
    # Its page is forgotten before the message is; then the message knows.
    covered = message.covered_at or message.processed_at
    events.append((covered, "acknowledged", f"receipt of {to}"))
    if message.covered_at is not None:
        events.append((message.page_processed_at, "processed", to))
    return events


def _list_recipient_events(identity: Identity, message: StoredMessage) -> list[_RawEvent]:
    home = f"home of {identity.name}"
    done = "quarantined" if message.state == "set-aside" else "processed"
    return [
        (message.stored_at, "received", home),
        (message.processed_at, done, home),
        (message.read_at, "read", home),
    ]
