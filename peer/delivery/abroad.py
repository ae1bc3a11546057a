"""Messages between clusters, as their author and their reader see them.

What is for somebody in another cluster stands in a page like anything else, in a stream of its own.
A member who belongs to two clusters gets that page in an ordinary message, and so does the reader's
receipt on its way back. That receipt alone ends the duty: without it the page is given to the next
such member, and more and more rarely, until the message's term ends.

Rules: a message or a receipt from another cluster counts under a key that the stewards there
signed; any other is refused, and comes again if it was true. Not here: how it crosses
(`peer.links.mail`), and who says who belongs there (`peer.governance.members_abroad`).
"""

from __future__ import annotations

from collections.abc import Collection
from hashlib import sha256
from typing import Any

from peer.core import keys
from peer.core.context import Context
from peer.core.validation import duration_days_max
from peer.delivery.card import form_card
from peer.governance.in_force import authorization
from peer.governance.members_abroad import look_at, member_abroad, roster_abroad
from peer.storage.correspondents import WAY, Known, keep_known, known
from peer.storage.sent import OwnPage
from protocol import DAY_MS, canonical
from protocol.errors import RuleError
from protocol.messages import Attachment, Head, Item, Relay, compose, stored_item
from protocol.page import Page
from protocol.relay import Mail, cluster_of, distance, linked_clusters, open_mail
from protocol.self_signed import predecessor

PERIODS = 2  # of mine that a receipt may take before the next member is tried


def ways(peer: Context, to: str, been: Collection[str] = (), turn: str = "") -> list[str]:
    """The members who may bring a message closer to `to` (full addresses), the best first.

    None leads to a cluster where it has `been`. Who seems dead comes later; of equal ones each
    `turn` has another one first.
    """
    holds, heard = authorization(peer), peer.home.neighbours.all()
    found = []
    for member in holds.roster.members if holds.roster else ():
        is_dead = member.name in heard and heard[member.name].state == "dead"
        chance = sha256(f"{turn} {member.name}".encode()).digest()
        for link in linked_clusters(member.roles) if member.active else ():
            if link not in been:
                kind, length = distance(link, cluster_of(to), peer.identity.cluster)
                found.append((kind, is_dead, length, chance, peer.full(member.name)))
    closest = min((kind for kind, *_ in found), default=0)  # others would only lead it astray
    return list(dict.fromkeys(one[-1] for one in sorted(found) if one[0] == closest))


def give(
    peer: Context, to: str, page: dict[str, Any], *, path: tuple[str, ...] = (),
    card: dict[str, Any] | None = None,
    files: tuple[Attachment, ...] = (), thread: str | None = None, term_ms: int | None = None,
) -> None:  # fmt: skip
    """Write a member that it may carry, or read, a page or receipt; inside a transaction.

    `card`: that of its author, where it is not mine. What I carry myself waits in my home for my
    other identity.
    """
    now = peer.clock.wall_ms()
    term_ms = term_ms and min(term_ms, duration_days_max * DAY_MS)  # others may have chosen it
    head = Head(
        author=peer.address, kind=Relay.kind, salt=canonical.b32(peer.entropy.draw(16)), at=now,
        auto=True, thread=thread, expires=None if term_ms is None else now + term_ms,
        attachments=files,
    )  # fmt: skip
    relay = compose(head, Relay(page=page, path=path, card=card or _own_card(peer)))
    state = "processed" if to == peer.address else "waiting"
    due_ms = peer.due_ms(peer.term_ms(term_ms))
    peer.home.sent.add([relay], to, now, due_ms=due_ms, state=state)
    if files:
        peer.home.attachments.add([relay], mine=True)


def _own_card(peer: Context) -> dict[str, Any]:
    """Who reads me elsewhere learns my keys from it, also that one follows the other."""
    before = None if peer.folder is None else keys.former_key(peer.folder)
    card: dict[str, Any] = canonical.decode(
        form_card(peer.identity, peer.signer, peer.clock, before)
    )
    return card


def hand_over(peer: Context, audience: str) -> int:
    """Give what waits for somebody abroad to a member who brings it there; counts pages."""
    from peer.delivery.outbox import build_pages, send_messages

    with peer.home.transaction():
        build_pages(peer, audience)
        to, pages = _next_way(peer, audience)
        for page in pages:
            _give_page(peer, to, canonical.decode(page.data))
    if pages and to != peer.address:
        send_messages(peer, to)
    return len(pages)


def _next_way(peer: Context, audience: str) -> tuple[str, list[OwnPage]]:
    """Which member gets which pages now: new ones at once, all that are open once it was too slow.

    Noted is how many members were tried, when the next one is, and what was given to one already.
    """
    state, name = peer.home.state, WAY + audience
    pages, known = peer.home.sent.open_pages(audience), ways(peer, audience, turn=peer.address)
    if not pages or not known:
        return "", []
    tries, due_ms, last = map(int, (state.text(name) or "0 0 0").split())
    waits, is_late = pages[0].n <= last, peer.lived_ms >= due_ms
    if not waits:
        tries %= len(known)  # who brought the last one
    elif is_late:
        tries, last = tries + 1, 0
    if not waits or is_late:
        due_ms = peer.lived_ms + PERIODS * peer.next_beat_ms * 2 ** (tries // len(known))
    new = [page for page in pages if page.n > last]
    if new:
        state.put(name, f"{tries} {due_ms} {new[-1].n}")
    return known[tries % len(known)], new


def _give_page(peer: Context, to: str, page: dict[str, Any]) -> None:
    """A page for another cluster has one item, or none."""
    for value in page["items"]:
        item = stored_item(canonical.encode(value), understood=False)
        ends = item.head.expires
        left = None if ends is None else max(ends - peer.clock.wall_ms(), 1)
        files = item.head.attachments
        give(peer, to, page, files=files, thread=item.id, term_ms=left)
    if not page["items"]:
        give(peer, to, page)


def hand_back(peer: Context, author: str, receipt: bytes) -> str | None:
    """Give my receipt for somebody abroad to who brought its message; inside a transaction.

    Returns who that is; None: nobody leads there any more.
    """
    lead, seen = ways(peer, author), known(peer.home.state, author)
    to = seen.by if seen is not None and seen.by in lead else next(iter(lead), None)
    if to is not None:
        give(peer, to, canonical.decode(receipt))
    return to


def opened(peer: Context, relay: Item, key: str) -> Mail:
    """What a relay holds that came to me as a message, signed with `key`; RuleError: nothing."""
    assert isinstance(relay.body, Relay)
    by = authorization(peer).find(peer.bare(relay.head.author))
    return open_mail(relay.body, relay.head.author, key, by.roles if by else ())


def take(peer: Context, relay: Item, key: str) -> None:
    """Take what a member brought to me; inside a transaction.

    What is for others my other identity takes on. RuleError where it does not count.
    """
    mail = opened(peer, relay, key)
    if mail.to == peer.address:
        take_in(peer, mail, relay, relay.head.author)
    elif not authorization(peer).carries:
        raise RuleError("LINK-13", f"it is for {mail.to}, and I carry nothing")
    else:  # those to whom it is carried want to know, too
        look_at(peer, cluster_of(mail.author), relay.head.author)


def take_in(peer: Context, mail: Mail, relay: Item, by: str) -> None:
    """Take a message from abroad, or a receipt for mine, that `by` leads to; in a transaction."""
    from peer.delivery import epochs
    from peer.delivery.receipts import apply_receipt
    from peer.delivery.verify import journal

    assert isinstance(relay.body, Relay)
    said, card, day = mail.document, mail.card, peer.home.state.days_lived
    is_active = _check_key(peer, mail, by)
    with peer.home.db.savepoint():  # what showed a key to be stolen stays, whatever is refused
        keep_known(
            peer.home.state, mail.author, Known(mail.key, card.network, card.encryption or "", by)
        )
        if isinstance(said, Page):
            journal(peer, said)
            ids = [item.id for item in said.items if isinstance(item, Item)]
            peer.home.relays.note(ids, mail.key, relay.id, relay.head.author, "", day)
        elif is_active and said.reader_epoch not in epochs.ended(peer, mail.author):
            apply_receipt(peer, said, canonical.encode(relay.body.page))


def _check_key(peer: Context, mail: Mail, by: str) -> bool:
    """Whether the key is its author's active one; RuleError where it is not known as its own."""
    address, cluster = mail.author, cluster_of(mail.author)
    if cluster == peer.identity.cluster:
        raise RuleError("LINK-13", f"{address} is of this cluster, and is carried by nobody")
    look_at(peer, cluster, by)
    member = member_abroad(peer, address)
    states = [member.state_of(key) for key in (mail.key, predecessor(mail.card)) if member and key]
    if next(filter(None, states), None) not in ("active", "retired"):
        mend = missing_root(peer, by) or "ask its owner"
        raise RuleError("LINK-14", f"this key is not known as that of {address}; {mend}")
    return states[0] == "active"


def find_members(peer: Context, address: str) -> None:
    """Look who belongs to the cluster of somebody by now."""
    for way in ways(peer, address):
        look_at(peer, cluster_of(address), way)


def doubt(peer: Context, address: str, *, look: bool) -> str | None:
    """Why an address may be mistyped; no more than that, for what is known here may be old.

    `look`: the shared folder can be asked.
    """
    if member_abroad(peer, address) is not None:
        return None
    if look:
        find_members(peer, address)
    name, _, cluster = address.partition("@")
    if (roster := roster_abroad(peer, cluster)) is not None:
        return None if roster.member(name) else f"no peer {name} is known in {cluster}"
    own = authorization(peer).roster
    links = {link for one in (own.members if own else ()) for link in linked_clusters(one.roles)}
    if cluster in links:
        return None
    return f"no cluster {cluster} is known here (it may lie behind {', '.join(sorted(links))})"


def missing_root(peer: Context, way: str) -> str | None:
    """What to ask for where no steward named the root of a cluster from which `way` carries."""
    roster = authorization(peer).roster
    member = roster.member(peer.bare(way)) if roster else None
    for link in linked_clusters(member.roles if member else ()):
        if roster and roster.root_of(link) is None:
            return (
                f"ask a steward for `peer admit {peer.bare(way)} --link {link} --root ROOT`, with"
                f" the root that `peer network show` prints in {link}"
            )
    return None


def why_unknown(peer: Context, address: str) -> str:
    """That nothing can be encrypted for somebody abroad, and what to ask for."""
    mend = missing_root(peer, next(iter(ways(peer, address)), "")) or (
        "check the name, and send something without --encrypt first: the receipt brings it"
    )
    return f"no key of {address} that its stewards signed is known here; {mend}"
