"""Messages between clusters, as their author and their reader see them.

What is for somebody in another cluster stands in a page like anything else, in a stream of its own.
A member who belongs to two clusters gets that page in an ordinary message, and so does the reader's
receipt on its way back. That receipt alone ends the duty: without it the page is given to the next
such member, and more and more rarely, until the message's term ends.

Rules: a message or a receipt from another cluster counts under a key that the stewards there
signed; any other is refused, and comes again if it was true. Not here: how it crosses
(`peer.gossip.routing`), and who says who belongs there (`peer.governance.remote_members`).
"""

from __future__ import annotations

from collections.abc import Collection
from hashlib import sha256
from typing import Any

from peer.core import keys
from peer.core.context import Context
from peer.core.validation import MAX_DURATION_DAYS
from peer.delivery.card import build_card
from peer.governance.authorization import get_authorization
from peer.governance.remote_members import fetch_remote_roster, get_remote_member, get_remote_roster
from peer.storage.remote_peers import ROUTE_PREFIX, RemotePeer, load_remote_peer, save_remote_peer
from peer.storage.sent import SentPage
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import RuleError
from soma_protocol.messages import Attachment, Item, ItemHead, Relay, build_item, load_stored_item
from soma_protocol.page import Page
from soma_protocol.peer_documents import find_predecessor_key
from soma_protocol.relay import (
    RelayedMail,
    cluster_of,
    linked_clusters,
    route_sort_key,
    verify_mail_relay,
)

RECEIPT_TIMEOUT_TICKS = 2  # of mine that a receipt may take before the next member is tried


def rank_bridges(
    peer: Context, destination: str, visited: Collection[str] = (), seed: str = ""
) -> list[str]:
    """The members who may bring a message closer to `to` (full addresses), the best first.

    None leads to a cluster where it has `been`. Who seems dead comes later; of equal ones each
    `turn` has another one first.
    """
    holds = get_authorization(peer)
    heard = peer.home.neighbours.all()
    found = []
    for member in holds.roster.members if holds.roster else ():
        is_dead = member.name in heard and heard[member.name].state == "dead"
        chance = sha256(f"{seed} {member.name}".encode()).digest()
        for link in linked_clusters(member.roles) if member.active else ():
            if link not in visited:
                kind, length = route_sort_key(link, cluster_of(destination), peer.identity.cluster)
                found.append((kind, is_dead, length, chance, peer.full_address(member.name)))
    closest = min((kind for kind, *_ in found), default=0)  # others would only lead it astray
    return list(dict.fromkeys(one[-1] for one in sorted(found) if one[0] == closest))


def queue_relay(
    peer: Context,
    recipient: str,
    page: dict[str, Any],
    *,
    path: tuple[str, ...] = (),
    card: dict[str, Any] | None = None,
    files: tuple[Attachment, ...] = (),
    thread: str | None = None,
    ttl_ms: int | None = None,
) -> None:
    """Write a member that it may carry, or read, a page or receipt; inside a transaction.

    `card`: that of its author, where it is not mine. What I carry myself waits in my home for my
    other identity.
    """
    now = peer.clock.wall_ms()
    ttl_ms = ttl_ms and min(ttl_ms, MAX_DURATION_DAYS * DAY_MS)  # others may have chosen it
    head = ItemHead(
        author=peer.address,
        kind=Relay.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now,
        auto=True,
        thread=thread,
        expires=None if ttl_ms is None else now + ttl_ms,
        attachments=files,
    )
    relay = build_item(head, Relay(page=page, path=path, card=card or _build_local_card(peer)))
    state = "processed" if recipient == peer.address else "waiting"
    due_ms = peer.expiry_age_ms(peer.resolve_ttl_ms(ttl_ms))
    peer.home.sent.add([relay], recipient, now, due_ms=due_ms, state=state)
    if files:
        peer.home.attachments.add([relay], is_local=True)


def _build_local_card(peer: Context) -> dict[str, Any]:
    """Who reads me elsewhere learns my keys from it, also that one follows the other."""
    before = None if peer.folder is None else keys.load_previous_key(peer.folder)
    card: dict[str, Any] = canonical.decode(
        build_card(peer.identity, peer.signer, peer.clock, before)
    )
    return card


def send_via_bridge(peer: Context, audience: str) -> int:
    """Give what waits for somebody abroad to a member who brings it there; counts pages."""
    from peer.delivery.send import build_pages, send_messages

    with peer.home.transaction():
        build_pages(peer, audience)
        to, pages = _select_bridge_and_pages(peer, audience)
        for page in pages:
            _queue_page_relay(peer, to, canonical.decode(page.data))
    if pages and to != peer.address:
        send_messages(peer, to)
    return len(pages)


def _select_bridge_and_pages(peer: Context, audience: str) -> tuple[str, list[SentPage]]:
    """Which member gets which pages now: new ones at once, all that are open once it was too slow.

    Noted is how many members were tried, when the next one is, and what was given to one already.
    """
    state = peer.home.state
    name = ROUTE_PREFIX + audience
    pages = peer.home.sent.list_open_pages(audience)
    known = rank_bridges(peer, audience, seed=peer.address)
    if not pages or not known:
        return "", []
    tries, due_ms, last = map(int, (state.get_text(name) or "0 0 0").split())
    waits = pages[0].row_id <= last
    is_late = peer.age_ms >= due_ms
    if not waits:
        tries %= len(known)  # who brought the last one
    elif is_late:
        tries = tries + 1
        last = 0
    if not waits or is_late:
        due_ms = peer.age_ms + RECEIPT_TIMEOUT_TICKS * peer.next_beat_ms * 2 ** (
            tries // len(known)
        )
    new = [page for page in pages if page.row_id > last]
    if new:
        state.put(name, f"{tries} {due_ms} {new[-1].row_id}")
    return known[tries % len(known)], new


def _queue_page_relay(peer: Context, bridge: str, page: dict[str, Any]) -> None:
    """A page for another cluster has one item, or none."""
    for value in page["items"]:
        item = load_stored_item(canonical.encode(value), understood=False)
        ends = item.head.expires
        left = None if ends is None else max(ends - peer.clock.wall_ms(), 1)
        files = item.head.attachments
        queue_relay(peer, bridge, page, files=files, thread=item.id, ttl_ms=left)
    if not page["items"]:
        queue_relay(peer, bridge, page)


def queue_remote_receipt(peer: Context, author: str, receipt: bytes) -> str | None:
    """Give my receipt for somebody abroad to who brought its message; inside a transaction.

    Returns who that is; None: nobody leads there any more.
    """
    lead = rank_bridges(peer, author)
    seen = load_remote_peer(peer.home.state, author)
    to = seen.bridge if seen is not None and seen.bridge in lead else next(iter(lead), None)
    if to is not None:
        queue_relay(peer, to, canonical.decode(receipt))
    return to


def open_relayed_mail(peer: Context, relay: Item, key: str) -> RelayedMail:
    """What a relay holds that came to me as a message, signed with `key`; RuleError: nothing."""
    assert isinstance(relay.body, Relay)
    by = get_authorization(peer).find_member(peer.short_name(relay.head.author))
    return verify_mail_relay(relay.body, relay.head.author, key, by.roles if by else ())


def receive_relay(peer: Context, relay: Item, key: str) -> None:
    """Take what a member brought to me; inside a transaction.

    What is for others my other identity takes on. RuleError where it does not count.
    """
    mail = open_relayed_mail(peer, relay, key)
    if mail.to == peer.address:
        ingest_remote_mail(peer, mail, relay, relay.head.author)
    elif not get_authorization(peer).linked_clusters:
        raise RuleError("LINK-13", f"it is for {mail.to}, and I carry nothing")
    else:  # those to whom it is carried want to know, too
        fetch_remote_roster(peer, cluster_of(mail.author), relay.head.author)


def ingest_remote_mail(peer: Context, mail: RelayedMail, relay: Item, bridge: str) -> None:
    """Take a message from abroad, or a receipt for mine, that `by` leads to; in a transaction."""
    from peer.delivery import remote_epochs
    from peer.delivery.read_receipts import apply_receipt
    from peer.delivery.verify_pages import store_page

    assert isinstance(relay.body, Relay)
    said = mail.document
    card = mail.card
    day = peer.home.state.age_days
    is_active = _verify_remote_key(peer, mail, bridge)
    with peer.home.db.savepoint():  # what showed a key to be stolen stays, whatever is refused
        save_remote_peer(
            peer.home.state,
            mail.author,
            RemotePeer(mail.key, card.network, card.encryption or "", bridge),
        )
        if isinstance(said, Page):
            store_page(peer, said)
            ids = [item.id for item in said.items if isinstance(item, Item)]
            peer.home.relays.record_forwarded(ids, mail.key, relay.id, relay.head.author, "", day)
        elif is_active and said.reader_epoch not in remote_epochs.get_ended_epochs(
            peer, mail.author
        ):
            apply_receipt(peer, said, canonical.encode(relay.body.page))


def _verify_remote_key(peer: Context, mail: RelayedMail, bridge: str) -> bool:
    """Whether the key is its author's active one; RuleError where it is not known as its own."""
    address = mail.author
    cluster = cluster_of(mail.author)
    if cluster == peer.identity.cluster:
        raise RuleError("LINK-13", f"{address} is of this cluster, and is carried by nobody")
    fetch_remote_roster(peer, cluster, bridge)
    member = get_remote_member(peer, address)
    states = [
        member.get_key_state(key)
        for key in (mail.key, find_predecessor_key(mail.card))
        if member and key
    ]
    if next(filter(None, states), None) not in ("active", "retired"):
        mend = describe_missing_root(peer, bridge) or "ask its owner"
        raise RuleError("LINK-14", f"this key is not known as that of {address}; {mend}")
    return states[0] == "active"


def refresh_remote_roster(peer: Context, address: str) -> None:
    """Look who belongs to the cluster of somebody by now."""
    for way in rank_bridges(peer, address):
        fetch_remote_roster(peer, cluster_of(address), way)


def describe_unknown_address(peer: Context, address: str, *, refresh: bool) -> str | None:
    """Why an address may be mistyped; no more than that, for what is known here may be old.

    `look`: the shared folder can be asked.
    """
    if get_remote_member(peer, address) is not None:
        return None
    if refresh:
        refresh_remote_roster(peer, address)
    name, _, cluster = address.partition("@")
    if (roster := get_remote_roster(peer, cluster)) is not None:
        return None if roster.get_member(name) else f"no peer {name} is known in {cluster}"
    own = get_authorization(peer).roster
    links = {link for one in (own.members if own else ()) for link in linked_clusters(one.roles)}
    if cluster in links:
        return None
    return f"no cluster {cluster} is known here (it may lie behind {', '.join(sorted(links))})"


def describe_missing_root(peer: Context, bridge: str) -> str | None:
    """What to ask for where no steward named the root of a cluster from which `way` carries."""
    roster = get_authorization(peer).roster
    member = roster.get_member(peer.short_name(bridge)) if roster else None
    for link in linked_clusters(member.roles if member else ()):
        if roster and roster.get_linked_root(link) is None:
            return (
                f"ask a steward for `peer admit {peer.short_name(bridge)} --link {link} --root ROOT`, with"
                f" the root that `peer network show` prints in {link}"
            )
    return None


def describe_missing_encryption_key(peer: Context, address: str) -> str:
    """That nothing can be encrypted for somebody abroad, and what to ask for."""
    mend = describe_missing_root(peer, next(iter(rank_bridges(peer, address)), "")) or (
        "check the name, and send something without --encrypt first: the receipt brings it"
    )
    return f"no key of {address} that its stewards signed is known here; {mend}"
