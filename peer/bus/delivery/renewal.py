"""Keep the local peer's insights in its feed for as long as they are valid (KEEP-1 to KEEP-3).

Feed pages expire. Before one is removed, its lasting items (`peer.home.storage.mail.lasting`) are
*renewed*: the same bytes are packed into new pages. They keep their ids, so members that have them
ignore them. A newcomer, or a member that was offline, reads them like any other page. Erasure,
repair and key rotation therefore need no second mechanism.

At most `MAX_LASTING_BYTES` are renewed. The user is warned when the limit is near, and nothing is
dropped until `GRACE_DAYS` after a warning that it is exceeded.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

from peer.bus.delivery.hooks import ITEM_RECEIVERS
from peer.home import ingest
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.lasting import LASTING_KINDS, OBSOLETE, LastingItem
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, Relay
from soma_protocol.page import ALL, Page
from soma_protocol.relay import list_gossip_items, verify_feed_relay

MAX_LASTING_BYTES = 64 * 1024 * 1024
WARNING_PERCENT = 80
GRACE_DAYS = 30
_HASH_BYTES = 68  # An item's entry in the page header, and its separator.
_LIMIT_FIX = (
    "retract insights that are no longer needed with `peer knowledge retract ID`, or publish large "
    "collections as a separate peer"
)


def select_lasting_items(peer: LocalPeer) -> list[LastingItem]:
    """Return the local items that must stay in the feed, and warn about their size."""
    discard_unproven_items(peer)
    items = peer.home.lasting.list_published(
        peer.clock.wall_ms(), get_authorization(peer).linked_clusters
    )
    totals = accumulate(item.size_bytes + _HASH_BYTES for item in items)
    fitting_count = sum(total <= MAX_LASTING_BYTES for total in totals)
    valid = [item for item in items if item.rank != OBSOLETE]
    with peer.home.transaction(durable=False):
        is_in_grace = _report_usage(peer, _sum_bytes(valid), max(len(valid) - fitting_count, 0))
    return valid if is_in_grace else items[:fitting_count]


def renew_in_new_epoch(peer: LocalPeer) -> None:
    """Queue all lasting items after a repair or a key change, since old pages may be rejected."""
    items = select_lasting_items(peer)
    with peer.home.transaction():
        peer.home.lasting.requeue(item.row_id for item in items)
        peer.home.state.delete(state_keys.RENEWAL_DUE)


def estimate_page_count(items: Sequence[LastingItem]) -> int:
    """Return an upper bound on the pages that items fill, if each is at least a third full."""
    return 3 * _sum_bytes(items) // limits.feed_page_bytes_max


def _sum_bytes(items: Sequence[LastingItem]) -> int:
    return sum(item.size_bytes + _HASH_BYTES for item in items)


def _report_usage(peer: LocalPeer, used_bytes: int, excess_count: int) -> bool:
    """Update the problem about the size limit. Must be called inside a transaction.

    Args:
        peer: The local peer.
        used_bytes: The size of its valid lasting items.
        excess_count: How many of them exceed the limit.

    Returns:
        Whether the limit is exceeded, but the user still has time to act.
    """
    state = peer.home.state
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    percent = 100 * used_bytes // MAX_LASTING_BYTES
    usage = f"this peer's insights use {percent}% of their limit of {MAX_LASTING_BYTES >> 20} MiB"
    if not excess_count:
        state.delete(state_keys.FEED_FULL_DAY)
        if percent < WARNING_PERCENT:
            problems.resolve("knowledge_limit", now_ms)
        else:
            text = f"{usage}; beyond that, new members will not receive the oldest ones"
            problems.open_or_update("knowledge_limit", "warn", text, _LIMIT_FIX, now_ms)
        return False
    if not state.has(state_keys.FEED_FULL_DAY):
        state.put(state_keys.FEED_FULL_DAY, state.age_days)
    days_left = state.get(state_keys.FEED_FULL_DAY) + GRACE_DAYS - state.age_days
    deadline = f"in {days_left} days, " if days_left > 0 else ""
    text = f"{usage}; {deadline}the oldest {excess_count} will no longer be kept for new members"
    problems.open_or_update("knowledge_limit", "critical", text, _LIMIT_FIX, now_ms)
    return days_left > 0


def recover_lasting_items(peer: LocalPeer, page: Page) -> None:
    """Take back the lasting items of a local feed page that this home has no record of (KEEP-3).

    A home that was restored from a backup would otherwise let its later insights expire, and renew
    insights that it had retracted. The items are queued, because the page's epoch has ended.

    Args:
        peer: The local peer.
        page: A verified page of its own feed, whose erasures have been applied.
    """
    home = peer.home
    erased = home.erasures.get_erased_hashes(peer.address)
    items = [
        item
        for item in page.items
        if isinstance(item, Item)
        and item.body is not None
        and item.head.kind in LASTING_KINDS
        and item.hash not in erased
        and not home.lasting.has_item(item.id)
    ]
    if not items:
        return
    with home.transaction():
        for item in items:
            if isinstance(item.body, Relay) and not _recover_relay(peer, item.id, item.body):
                continue
            home.sent.add([item], ALL, item.head.at)
            home.lasting.mark_recovered(item.id, page.header.key)
            ingest.ingest_knowledge(peer, item, ALL)
            if receiver := ITEM_RECEIVERS.load(item.head.kind):
                receiver(peer, item, ALL)


def _recover_relay(peer: LocalPeer, relay_id: str, relay: Relay) -> bool:
    """Store the items that a local relay forwarded; return False if the link no longer exists."""
    member = get_authorization(peer).member
    try:
        page, source = verify_feed_relay(relay, member.roles if member else ())
    except RuleError:
        return False
    items = list_gossip_items(page)
    ids = [item.id for item in items]
    day = peer.home.state.age_days
    peer.home.relays.record_forwarded(ids, page.header.key, relay_id, peer.address, source, day)
    for item in items:
        ingest.ingest_knowledge(peer, item, ALL)
    return True


def discard_unproven_items(peer: LocalPeer) -> None:
    """Delete the recovered items whose only proof is a key that is now compromised (KEEP-3).

    A thief may have written them, so they must not be signed with the new key. Retractions and
    erasures stay, because they only withdraw content.
    """
    member = get_authorization(peer).find_member(peer.name)
    for key in peer.home.lasting.list_recovery_keys():
        if member is None or member.get_key_state(key) != "compromised":
            continue
        now_ms = peer.clock.wall_ms()
        with peer.home.transaction():
            count = peer.home.lasting.discard_recovered(key, now_ms)
            if not count:
                continue
            peer.home.problems.open_or_update(
                "discarded_items",
                "warn",
                f"{count} items that were recovered from the shared folder are no longer "
                "published, because the key that signed them is compromised",
                "share the insights that you still need again with `peer knowledge add`",
                now_ms,
            )
