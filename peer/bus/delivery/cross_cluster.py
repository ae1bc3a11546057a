"""Send and receive messages between clusters, from the author's and the recipient's side.

A message for another cluster goes into a page in its own stream, like any other message. That page
is encrypted for the recipient, wrapped in a `Relay` and sent to a *bridge*, a member that belongs
to two clusters. The recipient's receipt comes back the same way.

While the recipient's key is unknown, only the page's label is sent. It makes the bridges publish
the roster with the key, and the page follows. A bridge that withholds a roster thus gains nothing.

Only a receipt ends the retries. Without it, the page is given to the next bridge, with
exponential backoff, until the message's time to live ends. A retry can take hours, and an agent's
request waits for automatic items, so these also go to a spare bridge at each hop.

A remote message or receipt is accepted only under a key that the stewards of its cluster signed.
Anything else is rejected; if it was genuine, it will be sent again. Forwarding is in
`peer.knowledge.gossip.routing`, and remote rosters are in `peer.trust.governance.remote_members`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import Any

from peer.bus.delivery import remote_epochs
from peer.bus.delivery.card import build_card
from peer.bus.delivery.read_receipts import apply_receipt
from peer.bus.delivery.send import build_pages, send_to_member
from peer.bus.delivery.store_pages import store_page
from peer.home import keys
from peer.home.encryption.keyring import decrypt_pairwise_field
from peer.home.item_kinds import load_stored_item, parse_extension_bodies
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.sent import SentPage
from peer.trust.governance.authorization import get_authorization, list_ended_links
from peer.trust.governance.remote_members import (
    fetch_remote_roster,
    find_encryption_key,
    get_remote_member,
    get_remote_roster,
)
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import VALID_STATES
from soma_protocol.messages import Attachment, EncryptedMail, Item, ItemHead, Relay, build_item
from soma_protocol.page import Page
from soma_protocol.peer_documents import find_predecessor_key
from soma_protocol.relay import (
    RelayedMail,
    cluster_of,
    label_mail,
    linked_clusters,
    route_sort_key,
    verify_decrypted_mail,
    verify_mail_relay,
)
from soma_protocol.relay_encryption import build_mail_context, encrypt_mail

RECEIPT_TIMEOUT_TICKS = 2  # Local ticks to wait for a receipt before trying the next bridge.


def rank_bridges(
    peer: LocalPeer, destination: str, visited: Collection[str] = (), seed: str = ""
) -> list[str]:
    """Return the members that can forward a message towards another cluster, best first.

    Bridges that appear to be dead are ranked after live ones.

    Args:
        peer: The local peer.
        destination: The full address of the final recipient.
        visited: The clusters that the message has passed through. Links to them are excluded.
        seed: Breaks ties, so that different senders prefer different bridges.

    Returns:
        The full addresses of the bridges.
    """
    authorization = get_authorization(peer)
    neighbours = peer.home.neighbours.all()
    ended = list_ended_links(peer.home, authorization.roster)
    candidates = []
    for member in authorization.roster.members if authorization.roster else ():
        is_dead = member.name in neighbours and neighbours[member.name].state == "dead"
        tie_breaker = sha256(f"{seed} {member.name}".encode()).digest()
        for link in linked_clusters(member.roles) if member.active else ():
            if link not in visited and link not in ended:
                route_class, specificity = route_sort_key(
                    link, cluster_of(destination), peer.identity.cluster
                )
                candidates.append(
                    (route_class, is_dead, specificity, tie_breaker, peer.full_address(member.name))
                )
    # Any less direct kind of route would lead away from the destination.
    closest = min((route_class for route_class, *_ in candidates), default=0)
    return list(
        dict.fromkeys(candidate[-1] for candidate in sorted(candidates) if candidate[0] == closest)
    )


def queue_relay(
    peer: LocalPeer,
    recipient: str,
    mail: EncryptedMail,
    *,
    path: tuple[str, ...] = (),
    card: dict[str, Any] | None = None,
    files: tuple[Attachment, ...] = (),
    thread: str | None = None,
) -> None:
    """Queue a signed page or receipt for its next hop between clusters, in a wrapper (relay).

    If the local peer is itself the bridge, the relay stays in this home until its identity in the
    other cluster picks it up. Must be called inside a transaction.

    Args:
        peer: The local peer.
        recipient: The full address of the next hop.
        mail: The encrypted page or receipt.
        path: The addresses of the bridges that it has passed through.
        card: The signed document that announces the author's public keys to remote recipients.
            Defaults to the local peer's.
        files: The attachments that travel with it. Their names and keys are left out.
        thread: The thread in which to file the relay.
    """
    now_ms = peer.clock.wall_ms()
    head = ItemHead(
        author=peer.address,
        kind=Relay.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now_ms,
        auto=True,
        thread=thread,
        attachments=tuple(Attachment(sha256=file.sha256, size=file.size) for file in files),
    )
    relay = build_item(head, Relay(mail=mail, path=path, card=card or _build_local_card(peer)))
    state = "processed" if recipient == peer.address else "waiting"
    peer.home.sent.add([relay], recipient, now_ms, state=state)
    if files:
        peer.home.attachments.add([relay], is_local=True)


def _build_local_card(peer: LocalPeer) -> dict[str, Any]:
    """Return the card from which remote recipients learn the local keys and their succession."""
    previous_signer = None if peer.folder is None else keys.load_previous_key(peer.folder)
    card: dict[str, Any] = canonical.decode(
        build_card(peer.identity, peer.signer, peer.clock, previous_signer)
    )
    return card


def send_via_bridge(peer: LocalPeer, audience: str) -> int:
    """Send the pending pages for a remote address through a bridge, and return how many."""
    refresh_remote_roster(peer, audience)  # The recipient's key may have been revoked.
    key = find_encryption_key(peer, audience)
    with peer.home.transaction():
        build_pages(peer, audience)
        bridge, pages = _select_bridge_and_pages(peer, audience, key or "")
        next_hops = {
            hop for page in pages for hop in _queue_page_relay(peer, bridge, page.data, key)
        }
    for hop in sorted(next_hops - {peer.address}):
        send_to_member(peer, hop)
    return len(pages)


def _select_bridge_and_pages(
    peer: LocalPeer, audience: str, key: str
) -> tuple[str, list[SentPage]]:
    """Choose a bridge and the pages to give it now.

    New pages go out at once. If the receipt is late, all unacknowledged pages go to the next
    bridge. They are also sent again when `key`, the recipient's encryption key, changes. The stored
    route state is the attempt count, the retry time, the last page sent and that key.
    """
    state = peer.home.state
    route_key = state_keys.ROUTE_RETRY[audience]
    pages = peer.home.sent.list_open_pages(audience)
    bridges = rank_bridges(peer, audience, seed=peer.address)
    if not pages or not bridges:
        return "", []
    *numbers, last_key = (state.get(route_key) or "0 0 0 ").split(" ")
    attempts, due_ms, last_row_id = map(int, numbers)
    if key != last_key:
        last_row_id = 0
    awaits_receipt = pages[0].row_id <= last_row_id
    is_late = peer.age_ms >= due_ms
    if not awaits_receipt:
        attempts %= len(bridges)  # Keep using the bridge that delivered the last page.
    elif is_late:
        attempts += 1
        last_row_id = 0
    if not awaits_receipt or is_late:
        backoff = 2 ** (attempts // len(bridges))
        due_ms = peer.age_ms + RECEIPT_TIMEOUT_TICKS * peer.next_tick_ms * backoff
    unsent = [page for page in pages if page.row_id > last_row_id]
    if unsent:
        state.put(route_key, f"{attempts} {due_ms} {unsent[-1].row_id} {key}")
    return bridges[attempts % len(bridges)], unsent


def add_spare_bridge(mail: EncryptedMail, chosen: str, candidates: Iterable[str]) -> list[str]:
    """Return the chosen next hop, and for an automatic item the best other candidate (LINK-151)."""
    is_automatic = mail.item_kind is not None and mail.item is None
    return [chosen, *(hop for hop in candidates if hop != chosen and is_automatic)][:2]


def _queue_page_relay(peer: LocalPeer, bridge: str, data: bytes, key: str | None) -> list[str]:
    """Queue a page with at most one item, or its label if there is no `key`; return the hops."""
    page = canonical.decode(data)
    mail = encrypt_mail(data, derive_decryption_key(peer.signer), key) if key else label_mail(page)
    next_hops = add_spare_bridge(mail, bridge, rank_bridges(peer, mail.to, seed=peer.address))
    for value in page["items"]:
        item = load_stored_item(canonical.encode(value), understood=False)
        files = item.head.attachments if key else ()
        for hop in next_hops:
            queue_relay(peer, hop, mail, files=files, thread=item.id)
    if not page["items"]:
        queue_relay(peer, bridge, mail)
    return next_hops


def queue_remote_receipt(peer: LocalPeer, author: str, receipt: bytes) -> str | None:
    """Queue a receipt for a remote author, preferring the bridge that its message came through.

    An author without an active key gets none. Must be called inside a transaction.

    Args:
        peer: The local peer.
        author: The full address of the remote author.
        receipt: The signed receipt.

    Returns:
        The address of the chosen bridge, or None if no bridge leads to that cluster.
    """
    bridges = rank_bridges(peer, author)
    last_bridge = peer.home.state.get(state_keys.LAST_BRIDGE[author])
    bridge = last_bridge if last_bridge in bridges else next(iter(bridges), None)
    if bridge is not None and (key := find_encryption_key(peer, author)):
        queue_relay(peer, bridge, encrypt_mail(receipt, derive_decryption_key(peer.signer), key))
    return bridge


def verify_relayed_mail(peer: LocalPeer, relay: Item, key: str) -> RelayedMail:
    """Verify a wrapper of cross-cluster mail (relay), and return the mail inside it.

    Args:
        peer: The local peer.
        relay: The relay item.
        key: The key that signed the page containing the relay.

    Raises:
        RuleError: The relay or its content is invalid.
    """
    assert isinstance(relay.body, Relay)
    sender = get_authorization(peer).find_member(peer.short_name(relay.head.author))
    return verify_mail_relay(relay.body, relay.head.author, key, sender.roles if sender else ())


def receive_relay(peer: LocalPeer, relay: Item, key: str) -> None:
    """Handle a relay: a direct message that wraps a page or receipt travelling between clusters.

    Mail for the local peer is stored. Mail for any other peer is left for this bridge's identity in
    the other cluster. Must be called inside a transaction.

    Args:
        peer: The local peer.
        relay: The relay item.
        key: The key that signed the page containing the relay.

    Raises:
        RuleError: The relay is invalid, or needs forwarding although the local peer is not a
            bridge.
    """
    mail = verify_relayed_mail(peer, relay, key)
    if mail.to == peer.address:
        ingest_remote_mail(peer, mail, relay, relay.head.author)
    elif not get_authorization(peer).linked_clusters:
        raise RuleError(
            "LINK-13",
            f"cannot forward the message for {mail.to}: this peer is not a bridge to another "
            "cluster",
        )
    else:  # The next hop will need the author's roster to verify the mail.
        fetch_remote_roster(peer, cluster_of(mail.author), relay.head.author)


def ingest_remote_mail(peer: LocalPeer, mail: RelayedMail, relay: Item, bridge: str) -> None:
    """Store a page, or apply a receipt, that a bridge forwarded from another cluster.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        mail: The verified content of the relay.
        relay: The relay item that contained it.
        bridge: The full address of the local member that leads back to the author.

    Raises:
        RuleError: The author's cluster did not admit the signing key, or the mail is invalid.
    """
    day = peer.home.state.age_days
    is_active = _verify_remote_key(peer, mail, bridge)
    context = build_mail_context(mail.card.network, mail.author, peer.address)
    ciphertext = mail.encrypted.ciphertext
    data = decrypt_pairwise_field(peer, context, ciphertext) if ciphertext else None
    # A roster that revealed a stolen key must be kept even if the mail is rejected.
    with peer.home.db.savepoint():
        peer.home.state.put(state_keys.LAST_BRIDGE[mail.author], bridge)
        if data is None:
            # The receipt acknowledges nothing new, but takes the current roster to the author.
            if not mail.encrypted.is_receipt:
                peer.home.received.schedule_receipt(mail.author)
            return
        document = verify_decrypted_mail(mail, data)
        if isinstance(document, Page):
            _require_attachments(peer, document)
            store_page(peer, parse_extension_bodies(document))
            ids = [item.id for item in document.items if isinstance(item, Item)]
            peer.home.relays.record_forwarded(
                ids, mail.card.key, relay.id, relay.head.author, "", day
            )
        elif is_active and document.reader_epoch not in remote_epochs.get_ended_epochs(
            peer, mail.author
        ):
            apply_receipt(peer, document, data)


def _require_attachments(peer: LocalPeer, page: Page) -> None:
    """Raise RuleError if a bridge has left out an attachment, so that the author retries."""
    for item in page.items:
        for file in item.head.attachments if isinstance(item, Item) else ():
            if peer.blobs.get_size(file.sha256) != file.size:
                raise RuleError("ATT-2", "the forwarded message came without its attachment")


def _verify_remote_key(peer: LocalPeer, mail: RelayedMail, bridge: str) -> bool:
    """Return whether the mail is signed with its author's active key; raise if it is unknown."""
    address = mail.author
    cluster = cluster_of(mail.author)
    if cluster == peer.identity.cluster:
        raise RuleError(
            "LINK-13", f"{address} is in this cluster, so its messages must not be forwarded"
        )
    fetch_remote_roster(peer, cluster, bridge)
    member = get_remote_member(peer, address)
    states = [
        member.get_key_state(key)
        for key in (mail.card.key, find_predecessor_key(mail.card))
        if member and key
    ]
    if next(filter(None, states), None) not in VALID_STATES:
        fix = describe_missing_root(peer, bridge) or "ask that peer's owner to check its key"
        raise RuleError("LINK-14", f"the signing key is not a known key of {address}; {fix}")
    return states[0] == "active"


def refresh_remote_roster(peer: LocalPeer, address: str) -> None:
    """Fetch the latest roster of a remote address's cluster from every bridge that leads there."""
    for bridge in rank_bridges(peer, address):
        fetch_remote_roster(peer, cluster_of(address), bridge)


def describe_unknown_address(peer: LocalPeer, address: str, *, refresh: bool) -> str | None:
    """Return a warning if a remote address looks mistyped, or None if it is plausible.

    This is only a warning because the locally known rosters may be out of date.

    Args:
        peer: The local peer.
        address: A full address in another cluster.
        refresh: Whether to check the shared folder for a newer roster first.
    """
    if get_remote_member(peer, address) is not None:
        return None
    if refresh:
        refresh_remote_roster(peer, address)
    name, _, cluster = address.partition("@")
    if (roster := get_remote_roster(peer, cluster)) is not None:
        return (
            None if roster.get_member(name) else f"cluster {cluster} has no known peer named {name}"
        )
    local_roster = get_authorization(peer).roster
    links = {
        link
        for member in (local_roster.members if local_roster else ())
        for link in linked_clusters(member.roles)
    }
    if cluster in links:
        return None
    return f"unknown cluster {cluster} (it may be reachable through {', '.join(sorted(links))})"


def describe_missing_root(peer: LocalPeer, bridge: str) -> str | None:
    """Return a suggested fix if the roster lacks the root key of a cluster that a bridge links."""
    roster = get_authorization(peer).roster
    member = roster.get_member(peer.short_name(bridge)) if roster else None
    for link in linked_clusters(member.roles if member else ()):
        if roster and roster.get_linked_root(link) is None:
            return f"a steward must link with {link} again; see `peer network link add --help`"
    return None
