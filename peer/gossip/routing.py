"""Messages for others that my other identity was given: the next one on their way gets them here.

Each is handed on once, by the link that leads closest to its reader: to the reader itself, or to a
member who leads on; when it comes again, to the next one. Whoever wrote one tries again until the
reader's receipt is back, and the reader knows it by its place in its stream.

Rules: what was handed on and how far I have looked are one transaction. Of one author no more is
handed on in a day than `handed_daily_max`, and no more than a cluster's part of who brought it.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from peer.delivery import cross_cluster
from peer.gossip.link import Link
from peer.governance.authorization import get_authorization
from peer.governance.remote_members import fetch_remote_roster
from peer.knowledge.muting import is_muted
from peer.storage.remote_peers import (
    FORWARD_COUNT_PREFIX,
    FORWARD_CURSOR_PREFIX,
    LAST_FORWARD_DAY_KEY,
)
from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, Note, Relay, load_stored_item
from soma_protocol.page import Page
from soma_protocol.relay import RelayedMail, cluster_of, route_sort_key

MAX_RELAYS_PER_TICK = 1_000  # at relays, in a tick
_HOP_OVERHEAD_BYTES = 512  # what one more member in its path, and its term, may take in a relay


def route_messages(link: Link) -> int:
    """Hand on what came to my other identity since I looked last; how many that were."""
    state = link.peer.home.state
    epoch = link.remote.home.state.epoch
    name = FORWARD_CURSOR_PREFIX + link.source
    known, _, after = (state.get_text(name) or "").partition(" ")
    relays = link.remote.home.relays.list_direct_relays(
        link.remote.address, int(after) if known == epoch else 0, MAX_RELAYS_PER_TICK
    )
    if not relays:
        return 0
    found = [
        (load_stored_item(data, understood=True), key or link.remote.signer.key)
        for _, data, key in relays
    ]
    with_files = [relay for relay, _ in found if relay.head.attachments]
    _copy_attachments(link, with_files)
    with link.peer.home.transaction():
        count = sum(_route_relay(link, relay, key) for relay, key in found)
        state.put(name, f"{epoch} {relays[-1][0]}")
    if with_files:  # else those for others would fill up the room for mine
        with link.remote.home.transaction(durable=False):
            link.remote.home.attachments.release([relay.id for relay in with_files])
    return count


def _copy_attachments(link: Link, relays: Iterable[Item]) -> None:
    """Have in my home what my other one has of files; not in a transaction that others wait for."""
    for file in {one.sha256: None for relay in relays for one in relay.head.attachments}:
        if link.peer.blobs.get_size(file) is None and link.remote.blobs.get_size(file) is not None:
            link.peer.blobs.put(link.remote.blobs.read_chunks(file))


def _route_relay(link: Link, relay: Item, key: str) -> bool:
    """Whether a relay was for me to hand on, and is; inside a transaction."""
    peer = link.peer
    here = link.peer.identity.cluster
    assert isinstance(relay.body, Relay)
    try:
        mail = cross_cluster.open_relayed_mail(link.remote, relay, key)
    except RuleError:
        return False  # my other identity told of it when it came
    by = relay.head.author
    to = cluster_of(mail.to)
    path = relay.body.path
    if by != mail.author:
        path = (*path, by)
    been = {link.source, *map(cluster_of, (mail.author, *path))}
    what = _compute_mail_key(mail)
    thread = what + relay.id[len(what) :]  # so my own items tell how often it came before
    if (
        to == link.source
        or len(path) > limits.path_max
        or len(relay.data) > limits.item_bytes_max - _HOP_OVERHEAD_BYTES
        or _is_blocked(link, mail)
        or _select_next_cluster(link, to, been, relay.id) != here
        or peer.home.relays.count_own_replies(thread)
        or not _consume_rate_limit(link, mail.author, by)
    ):
        return False
    if mail.to == peer.address:
        return _deliver_locally(link, mail, relay)
    if to == here:
        ways = [mail.to] if get_authorization(peer).admits(mail.to) else []
    else:
        ways = cross_cluster.rank_bridges(peer, mail.to, been | {here}, what)
    if not ways:
        _report_unreachable(link, mail)
        return False
    if any(peer.blobs.get_size(file.sha256) != file.size for file in relay.head.attachments):
        return False  # its author tries again
    if peer.address in ways:  # a third identity of mine shows on what I know
        fetch_remote_roster(peer, cluster_of(mail.author), peer.address)
    ends = relay.head.expires
    cross_cluster.queue_relay(
        peer,
        _select_next_hop(link, ways, what),
        relay.body.page,
        path=path,
        card=relay.body.card,
        files=relay.head.attachments,
        thread=thread,
        ttl_ms=None if ends is None else max(ends - relay.head.at, 1),
    )
    return True


def _select_next_hop(link: Link, next_hops: list[str], mail_key: str) -> str:
    """Who gets it this time; nobody who seems dead, while there is another one."""
    peer = link.peer
    if len(next_hops) > 1:
        dead = {name for name, one in peer.home.neighbours.all().items() if one.state == "dead"}
        next_hops = [one for one in next_hops if peer.short_name(one) not in dead] or next_hops
    return next_hops[peer.home.relays.count_own_replies(mail_key) % len(next_hops)]


def _compute_mail_key(mail: RelayedMail) -> str:
    """Half an id, the same for each try of a page, or of a receipt that says no more."""
    said = mail.document
    place = said.digest if isinstance(said, Page) else [one.received for one in said.streams]
    return canonical.encode_base32(sha256(f"{mail.author} {mail.to} {place}".encode()).digest()[:8])


def _is_blocked(link: Link, mail: RelayedMail) -> bool:
    """Whether the charter over there forbids that it leaves, or I want to hear nothing of it."""
    items = mail.document.items if isinstance(mail.document, Page) else ()
    rule = get_authorization(link.remote).policy.evaluate
    return is_muted(link.peer.home, mail.author, []) or any(
        isinstance(one, Item) and rule("carry", one.head.kind).verdict == "forbidden"
        for one in items
    )


def _select_next_cluster(
    link: Link, destination: str, visited: set[str], tie_breaker: str
) -> str | None:
    """Which of my other identity's links leads closest to a cluster; of equal ones one in turn."""
    links = set(get_authorization(link.remote).linked_clusters) - visited

    def order(one: str) -> tuple[tuple[int, int], bytes]:
        return route_sort_key(one, destination, link.source), sha256(
            f"{tie_breaker} {one}".encode()
        ).digest()

    return min(links, key=order, default=None)


def _consume_rate_limit(link: Link, author: str, sender: str) -> bool:
    """Whether one more may be handed on today; then it counts.

    Days without any add up for a week: a stick may come on Fridays only.
    """
    state = link.peer.home.state
    today = state.age_days
    last, _, days = (state.get_text(LAST_FORWARD_DAY_KEY) or f"{today - 1}").partition(" ")
    is_first = int(last) != today
    if is_first:
        days = str(min(today - int(last), 7))
    most = {
        sender: limits.cluster_daily_max * int(days),
        author: limits.handed_daily_max * int(days),
    }
    counts = {}
    for one in most:
        day, _, count = (state.get_text(FORWARD_COUNT_PREFIX + one) or "").partition(" ")
        counts[one] = int(count) + 1 if day == str(today) else 1
    if any(counts[one] > most[one] for one in most):
        return False
    if is_first:
        for one in state.list_suffixes(FORWARD_COUNT_PREFIX):
            state.delete(FORWARD_COUNT_PREFIX + one)
        state.put(LAST_FORWARD_DAY_KEY, f"{today} {days}")
    state.put_all({FORWARD_COUNT_PREFIX + one: f"{today} {count}" for one, count in counts.items()})
    return True


def _deliver_locally(link: Link, mail: RelayedMail, relay: Item) -> bool:
    """It is for myself."""
    peer = link.peer
    try:
        cross_cluster.ingest_remote_mail(peer, mail, relay, peer.address)
    except RuleError as error:
        now = peer.clock.wall_ms()
        peer.home.quarantine.add(f"item:{relay.id}", relay.data, error, now, author=mail.author)
        return False
    return True


def _report_unreachable(link: Link, mail: RelayedMail) -> None:
    """One note that nobody here is called so. It proves nothing, and no other one answers it."""
    peer = link.peer
    here = link.peer.identity.cluster
    items = mail.document.items if isinstance(mail.document, Page) else ()
    for item in items:
        if isinstance(item, Item) and not item.head.auto:
            if peer.home.relays.count_own_replies(item.id):
                continue  # its author tries again and again
            is_here = cluster_of(mail.to) == here
            why = (
                f"{here} has no member of that name" if is_here else f"no link leads on from {here}"
            )
            note = link.compose(Note(text=f"{mail.to} cannot be reached: {why}"), item.id, item.id)
            assert note is not None
            peer.home.sent.add([note], mail.author, peer.clock.wall_ms())
