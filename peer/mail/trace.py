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

from peer.core.rows import Shown, moment
from peer.core.share import quick_look
from peer.mail.inbox import ALL, Mailbox
from peer.storage import Home, home_in, statistics
from peer.storage.messages import Message
from peer.storage.paths import Identity, home_of, identities
from protocol import canonical
from protocol.errors import (
    HomeError,
    MissingError,
    NotFoundError,
    RuleError,
    ShareDeniedError,
    ShareError,
    SpecialFileError,
)
from protocol.names import short
from protocol.records import record
from protocol.self_signed import Receipt, open_receipt
from registry import inbox, layout, outbox
from registry.layout import PageName
from registry.peer_folder import fetch_receipt
from registry.share import Share

_ENDED = ("expired", "cancelled", "dropped")  # nobody offers it any more


@record
class Event(Shown):
    """Something that happened to a message: `what`, `where`, and when (UTC)."""

    at: str
    what: str
    where: str


@record
class Side(Shown):
    """What the home of another `peer` says; no events where the message has not arrived."""

    peer: str
    events: tuple[Event, ...]


@record
class Fact(Shown):
    """What lies in the shared folder now.

    `what` is placed, missing, gone, received, processed, refused or waits; `where` is a path there.
    """

    what: str
    where: str
    text: str


@record
class Looked(Shown):
    """The facts, or why the shared folder cannot be looked at."""

    fault: str | None
    facts: tuple[Fact, ...]


@record
class Trace(Shown):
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
    other_sides: tuple[Side, ...]
    share: Looked | None
    way: tuple[str, ...] = ()


def trace(home: Home, identity: Identity, message: Message) -> Trace:
    """What this home knows of the way of an item."""
    answered: list[_At] = [
        (stored.stored_at, "answered", f"by {said.sender}, {stored.id[:8]}")
        for stored, said in Mailbox(home, identity).answers(message)
    ]
    way, carried = _way(home, identity, message)
    if message.mine and _is_abroad(identity, message):
        carried = _given(home, identity, message)
    events = _events(identity, message, [*answered, *carried])
    told = [one.what for one in events]
    if {"acknowledged", "quarantined"} & set(told):  # a carrier may be heard of after the reader
        told = [one for one in told if one not in ("delivered", "carried")]
    held = "held" if message.state == "asked" else None
    return Trace(
        id=message.id,
        sender=short(message.author, identity.cluster),
        to=short(message.audience, identity.cluster),
        state=held or (message.state if message.state in _ENDED else told[-1]),
        events=events,
        other_sides=(),
        share=None,
        way=way,
    )


def _is_abroad(identity: Identity, message: Message) -> bool:
    return "@" in short(message.audience, identity.cluster)


def _given(home: Home, identity: Identity, message: Message) -> list[_At]:
    """Which members got a message to bring it to another cluster, and have it."""
    found: list[_At] = []
    for to, placed, received in home.relays.given(message.id):
        by = short(to, identity.cluster)
        found += [(placed, "delivered", f"shared folder, for {by}"), (received, "carried", by)]
    return found


def _way(home: Home, identity: Identity, message: Message) -> tuple[tuple[str, ...], list[_At]]:
    """Over whom an item came from another cluster, and when; nothing where it is from here."""
    if message.author.endswith(f"@{identity.cluster}"):
        return (), []
    relay = home.relays.bringer(message.id)
    if relay is None:
        return (), []
    said, brought = canonical.decode(message.data), canonical.decode(relay)
    path = [message.author, *brought["body"].get("path", ()), brought["author"]]
    way = tuple(short(one, identity.cluster) for one in path)
    first = "published" if message.audience == ALL else "queued"
    return way, [(said["at"], first, way[0]), (brought["at"], "carried", f"by {way[-1]}")]


def all_sides(
    home: Home, identity: Identity, folder: str, message: Message, *, look: bool
) -> Trace:
    """The same with what other homes say, and with what lies in the shared folder, if to `look`.

    `folder` is the identity's directory.
    """
    root, looked = home_of(folder), None
    if look:
        from peer.core.share import open_share

        looked = on_share(open_share(identity.share, identity.name), home, identity, message)
    sides = tuple(other_sides(root, identity, message))
    return replace(trace(home, identity, message), other_sides=sides, share=looked)


def other_sides(where: str, identity: Identity, message: Message) -> Iterator[Side]:
    """What other identities of the same home say of an item that they wrote or should receive."""
    faults: list[HomeError] = []
    for folder, other in identities(where, "peers", faults=faults):
        wanted = message.audience in (ALL, other.address) if message.mine else True
        is_party = wanted and (message.mine or other.address == message.author)
        if other.network != identity.network or other.address == identity.address or not is_party:
            continue
        try:
            seen = home_in(folder).messages.get(message.id)
        except NotFoundError:
            yield Side(other.name, ())
        except HomeError:
            continue
        else:
            events = _events(other, seen, [])
            yield Side(other.name, tuple(event for event in events if event.what != "read"))


def on_share(share: Share, home: Home, identity: Identity, message: Message) -> Looked:
    """What lies in the shared folder now of a message to one reader."""
    position = statistics.position(home.db, message.n)
    if position is None or message.audience == ALL or _is_abroad(identity, message):
        return Looked(None, ())
    try:
        facts = quick_look(lambda: _look(share, identity, message, position))
    except ShareError as error:
        return Looked(str(error), ())
    trusted = Mailbox(home, identity).vouched
    return Looked(None, tuple(_judged(fact, trusted) for fact in facts))


_At = tuple[int | None, str, str]  # when, what, where
_Seen = tuple[str, str, str, tuple[str, str] | None]  # what, where, text, who must have signed it


def _judged(seen: _Seen, trusted: Any) -> Fact:
    what, where, text, signer = seen
    if signer is not None and trusted(*signer) not in ("admitted", "retired"):
        what, text = "refused", "the receipt there is signed by a key that is not its reader's"
    return Fact(what, where, text)


def _look(
    share: Share, identity: Identity, message: Message, position: tuple[str, int]
) -> list[_Seen]:
    author, reader = (short(a, identity.cluster) for a in (message.author, message.audience))
    page = PageName(author, position[0][:8], position[1])
    said = list(_receipt(share, identity.network, message, reader, position))
    files = list(_files(share, reader, page))
    waits = said[0][0] not in ("received", "processed", "refused")
    if message.state in _ENDED:
        if not files and waits:
            text = "its page was removed from the shared folder, because it had expired"
            files.append(("gone", inbox.path(reader, page), text, None))
        return [*files, *([] if waits else said)]
    if not files and waits:
        text = "its page is not there; the next tick of its author puts it there again"
        files.append(("missing", inbox.path(reader, page), text, None))
    return [*files, *said]


def _files(share: Share, reader: str, page: PageName) -> Iterator[_Seen]:
    """The page in its reader's inbox, or in its author's outbox to be fetched."""
    try:
        sizes = inbox.written_by(share, reader, page.author).sizes
        if page in sizes:
            text = f"its page is in the inbox of {reader}, {sizes[page]} bytes"
            yield "placed", inbox.path(reader, page), text, None
    except (ShareDeniedError, MissingError, SpecialFileError) as error:
        yield "missing", layout.inbox(reader), f"the inbox cannot be listed: {error}", None
    if page in outbox.pages(share, page.author, reader):
        text = f"its page is in the outbox of {page.author}, for {reader} to fetch"
        yield "placed", f"{layout.mail(page.author, reader)}/{layout.page_file(page)}", text, None


def _receipt(
    share: Share, network: str, message: Message, reader: str, position: tuple[str, int]
) -> Iterator[_Seen]:
    """What the reader's receipt for the author says of the page."""
    author, cluster = message.author.split("@", 1)
    where = layout.receipt(reader, cluster, author)
    data = fetch_receipt(share, reader, cluster, author)
    if data is None:
        yield "waits", where, f"{reader} has not confirmed anything of {author} yet", None
        return
    try:
        receipt = open_receipt(data, network, message.audience, message.author)
    except RuleError as error:
        yield "refused", where, f"the file there is no receipt: {error}", None
        return
    what, text = _covers(receipt, *position)
    text = f"receipt {receipt.n} of {reader} says {text}"
    yield what, where, text, (receipt.reader, receipt.key)


def _covers(receipt: Receipt, epoch: str, seq: int) -> tuple[str, str]:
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


def _events(identity: Identity, message: Message, more: list[_At]) -> tuple[Event, ...]:
    found = _sent(identity, message) if message.mine else _received(identity, message)
    events = sorted((e for e in [*found, *more] if e[0] is not None), key=lambda e: e[0] or 0)
    return tuple(Event(moment(at or 0), what, where) for at, what, where in events)


def _sent(identity: Identity, message: Message) -> list[_At]:
    to = short(message.audience, identity.cluster)
    place = "feed" if message.audience == ALL else f"shared folder, for {to}"
    events: list[_At] = [
        (message.stored_at, "queued", f"home of {identity.name}"),
    ]
    if not _is_abroad(identity, message):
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


def _received(identity: Identity, message: Message) -> list[_At]:
    home = f"home of {identity.name}"
    done = "quarantined" if message.state == "set-aside" else "processed"
    return [
        (message.stored_at, "received", home),
        (message.processed_at, done, home),
        (message.read_at, "read", home),
    ]
