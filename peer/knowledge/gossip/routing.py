"""Route direct messages between clusters, hop by hop over gossip links.

A bridge forwards each relay once, over the link that leads closest to the recipient. The next hop
is the recipient or another bridge; a retry goes to the next candidate. The author retries until the
recipient's receipt arrives, and the recipient discards duplicates by their position in the stream.

Forwarded relays and the scan position are committed in one transaction. Forwarding is rate limited
per day: to `limits.author_daily_max` for each author, and to `limits.cluster_daily_max` for each
previous hop, or to the link's daily budget if that is larger.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256

from peer.bus.delivery import cross_cluster
from peer.home.item_kinds import load_stored_item
from peer.home.storage import state_keys
from peer.knowledge.gossip.link import Link, find_partner_bridge
from peer.knowledge.storage.gossip import GossipStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import fetch_remote_roster, track_remote_roster
from peer.trust.policy import Action, allows
from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, Note, Relay
from soma_protocol.relay import RelayedMail, cluster_of, route_sort_key

MAX_RELAYS_PER_TICK = 1_000
_HOP_OVERHEAD_BYTES = 512  # Space for one more path entry and an expiry time.


def route_messages(link: Link) -> int:
    """Forward the direct messages that this bridge has newly received in its other cluster.

    Returns:
        The number of wrapped pages and receipts (relays) that were forwarded or delivered.
    """
    state = link.peer.home.state
    epoch = link.remote.home.state.epoch
    cursor_key = state_keys.LINK_MAIL_CURSOR[link.source]
    cursor_epoch, _, after = (state.get(cursor_key) or "").partition(" ")
    relays = link.remote.home[GossipStore].list_direct_relays(
        link.remote.address, int(after) if cursor_epoch == epoch else 0, MAX_RELAYS_PER_TICK
    )
    if not relays:
        return 0
    relays_with_keys = [
        (load_stored_item(data, understood=True), key or link.remote.signer.key)
        for _, data, key in relays
    ]
    with_files = [relay for relay, _ in relays_with_keys if relay.head.attachments]
    _copy_attachments(link, with_files)
    for relay, key in relays_with_keys if link.is_downward else ():
        with suppress(RuleError):  # The linked identity reported the error on arrival.
            mail = cross_cluster.verify_relayed_mail(link.remote, relay, key)
            if not _is_blocked(link, mail):
                _provide_roster(link, cluster_of(mail.author))
    with link.peer.home.transaction():
        count = sum(_route_relay(link, relay, key) for relay, key in relays_with_keys)
        state.put(cursor_key, f"{epoch} {relays[-1][0]}")
    if count and link.is_upward:
        _request_recipient_rosters(link, [relay for relay, _ in relays_with_keys])
    # Release forwarded attachments, or they would use up the identity's storage quota.
    if with_files:
        with link.remote.home.transaction(durable=False):
            link.remote.home.attachments.release([relay.id for relay in with_files])
    return count


def _provide_roster(link: Link, cluster: str) -> None:
    """Publish the roster of a sender's cluster below a region, if the region can verify it."""
    key = state_keys.REMOTE_ROSTER[cluster]
    if link.remote.home.state.has(key) and not link.peer.home.state.has(key):
        link.provide_rosters([cluster])


def _request_recipient_rosters(link: Link, relays: Iterable[Item]) -> None:
    """Have the opposite direction publish the keys of recipients, which may be offline."""
    mails = (relay.body.mail for relay in relays if isinstance(relay.body, Relay))
    with link.remote.home.transaction(durable=False):
        for cluster in sorted({cluster_of(mail.to) for mail in mails if mail} - {link.source}):
            if link.peer.home.state.has(state_keys.REMOTE_ROSTER[cluster]):
                track_remote_roster(link.remote, cluster, link.remote.address)


def _copy_attachments(link: Link, relays: Iterable[Item]) -> None:
    """Copy attachments from the linked identity's home. Too slow to run in a transaction."""
    for digest in {
        attachment.sha256: None for relay in relays for attachment in relay.head.attachments
    }:
        if (
            link.peer.blobs.get_size(digest) is None
            and link.remote.blobs.get_size(digest) is not None
        ):
            link.peer.blobs.put(link.remote.blobs.read_chunks(digest))


def _route_relay(link: Link, relay: Item, key: str) -> bool:
    """Forward a relay if this link is its next hop. Must be called inside a transaction."""
    peer = link.peer
    local_cluster = link.destination
    assert isinstance(relay.body, Relay)
    try:
        mail = cross_cluster.verify_relayed_mail(link.remote, relay, key)
    except RuleError:
        return False  # The linked identity reported the error on arrival.
    sender = relay.head.author
    destination = cluster_of(mail.to)
    path = relay.body.path
    if sender != mail.author:
        path = link.extend_path(path, sender)
    visited = {link.source, *map(cluster_of, (mail.author, *path))}
    mail_key = _compute_mail_key(mail)
    # The shared prefix lets the bridge count earlier attempts among its own items.
    thread = mail_key + relay.id[len(mail_key) :]
    if (
        destination == link.source
        or len(path) > limits.path_max
        or len(relay.data) > limits.item_bytes_max - _HOP_OVERHEAD_BYTES
        or _is_blocked(link, mail)
        or _select_next_cluster(link, destination, visited, relay.id) != local_cluster
        or peer.home[GossipStore].count_own_replies(thread)
        or not _consume_rate_limit(link, mail.author, sender)
    ):
        return False
    if mail.to == peer.address:
        return _deliver_locally(link, mail, relay)
    if peer.identity.partner:
        partner_bridge = find_partner_bridge(peer)
        next_hops = [peer.full_address(partner_bridge.name)] if partner_bridge else []
    elif destination == local_cluster:
        next_hops = [mail.to] if get_authorization(peer).admits(mail.to) else []
    else:
        next_hops = cross_cluster.rank_bridges(peer, mail.to, visited | {local_cluster}, mail_key)
    if not next_hops:
        _report_unreachable(link, mail)
        return False
    if any(peer.blobs.get_size(file.sha256) != file.size for file in relay.head.attachments):
        return False  # An attachment is missing; the author will retry.
    # A third identity in this home is the next hop and passes the roster on.
    if peer.address in next_hops:
        fetch_remote_roster(peer, cluster_of(mail.author), peer.address)
    if mail.encrypted.ciphertext is None and destination != local_cluster:
        cross_cluster.refresh_remote_roster(peer, mail.to)  # The author needs the recipient's key.
    # Only the first copy also goes to a spare bridge, or copies would double at each hop.
    spares = () if peer.home[GossipStore].count_own_replies(mail_key) else next_hops
    chosen = _select_next_hop(link, next_hops, mail_key)
    for hop in cross_cluster.add_spare_bridge(mail.encrypted, chosen, spares):
        cross_cluster.queue_relay(
            peer,
            hop,
            mail.encrypted,
            path=path,
            card=relay.body.card,
            files=relay.head.attachments,
            thread=thread,
        )
    return True


def _select_next_hop(link: Link, next_hops: list[str], mail_key: str) -> str:
    """Choose the next hop round-robin, skipping dead peers unless all of them are dead."""
    peer = link.peer
    if len(next_hops) > 1:
        dead = {name for name, row in peer.home.neighbours.all().items() if row.state == "dead"}
        next_hops = [hop for hop in next_hops if peer.short_name(hop) not in dead] or next_hops
    return next_hops[peer.home[GossipStore].count_own_replies(mail_key) % len(next_hops)]


def _compute_mail_key(mail: RelayedMail) -> str:
    """Return a half-length id that is equal for all retries of a page or an unchanged receipt."""
    return canonical.encode_base32(
        sha256(f"{mail.author} {mail.to} {mail.encrypted.digest}".encode()).digest()[:8]
    )


def _is_blocked(link: Link, mail: RelayedMail) -> bool:
    """Return whether the author is muted or the source's charter forbids forwarding the mail."""
    kind = mail.encrypted.item_kind
    evaluate = get_authorization(link.remote).policy.evaluate
    return not allows(link.peer, Action.FORWARD, mail.author) or (
        kind is not None and evaluate("forward", kind).verdict == "forbidden"
    )


def _select_next_cluster(
    link: Link, destination: str, visited: set[str], tie_breaker: str
) -> str | None:
    """Return the linked cluster that is closest to the destination, breaking ties by hash."""
    links = set(get_authorization(link.remote).linked_clusters) - visited

    def sort_key(cluster: str) -> tuple[tuple[int, int], bytes]:
        digest = sha256(f"{tie_breaker} {cluster}".encode()).digest()
        return route_sort_key(cluster, destination, link.source), digest

    return min(links, key=sort_key, default=None)


def _consume_rate_limit(link: Link, author: str, sender: str) -> bool:
    """Count one message against today's rate limits, or return False if one is reached.

    Unused days accumulate for up to a week, because a removable drive may be connected only weekly.
    """
    state = link.peer.home.state
    today = state.age_days
    last_day, _, days = (state.get(state_keys.LAST_FORWARD_DAY) or f"{today - 1}").partition(" ")
    is_new_day = int(last_day) != today
    if is_new_day:
        days = str(min(today - int(last_day), 7))
    daily_limits = {
        sender: max(limits.cluster_daily_max, link.budget // 7) * int(days),
        author: limits.author_daily_max * int(days),
    }
    counts = {}
    for address in daily_limits:
        day, _, count = (state.get(state_keys.FORWARD_COUNT[address]) or "").partition(" ")
        counts[address] = int(count) + 1 if day == str(today) else 1
    if any(counts[address] > daily_limits[address] for address in daily_limits):
        return False
    if is_new_day:
        for address in state.list_suffixes(state_keys.FORWARD_COUNT):
            state.delete(state_keys.FORWARD_COUNT[address])
        state.put(state_keys.LAST_FORWARD_DAY, f"{today} {days}")
    state.put_all(
        {state_keys.FORWARD_COUNT[address]: f"{today} {count}" for address, count in counts.items()}
    )
    return True


def _deliver_locally(link: Link, mail: RelayedMail, relay: Item) -> bool:
    """Ingest mail that is addressed to the bridge itself, or quarantine it if it is invalid."""
    peer = link.peer
    try:
        cross_cluster.ingest_remote_mail(peer, mail, relay, peer.address)
    except RuleError as error:
        now_ms = peer.clock.wall_ms()
        peer.home.quarantine.add(f"item:{relay.id}", relay.data, error, now_ms, author=mail.author)
        return False
    return True


def _report_unreachable(link: Link, mail: RelayedMail) -> None:
    """Send the author one automatic note that the recipient cannot be reached.

    The note is only a hint: it proves nothing and causes no automatic reply.
    """
    peer = link.peer
    cluster = link.peer.identity.cluster
    item_id = mail.encrypted.item
    if peer.identity.partner:
        return  # The partner has yet to accept the link, and the author will retry.
    if item_id is None or peer.home[GossipStore].count_own_replies(item_id):
        return  # The author keeps retrying, but is notified only once.
    reason = (
        f"{cluster} has no member of that name"
        if cluster_of(mail.to) == cluster
        else f"{cluster} has no link towards that cluster"
    )
    note = link.compose(Note(text=f"{mail.to} cannot be reached: {reason}"), item_id, item_id)
    assert note is not None
    peer.home.sent.add([note], mail.author, peer.clock.wall_ms())
