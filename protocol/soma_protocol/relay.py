"""Relays: how a page of one cluster's feed is read in another one.

A relay is an item in the feed of its carrier, a member of both clusters, and holds the page as its
author signed it. So nobody can change what an author said, and whatever is true of items holds for
relays: they are repaired, expire, and are erased by who wrote them.

Rules: a page counts only from a member whom a steward gave the role `link/<cluster>`, for the
cluster that it says it comes from. What an inner item means does not depend on who carried it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from math import fsum
from typing import TYPE_CHECKING, Any, Final, Literal

from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, scope_contains
from soma_protocol.messages import KNOWLEDGE_KINDS, Dispute, Endorsement, Item, Relay, Retraction
from soma_protocol.page import ALL, Page, verify_page
from soma_protocol.records import record
from soma_protocol.reputation import Reputation

if TYPE_CHECKING:
    from soma_protocol.peer_documents import Card, Receipt

OPINION_KINDS: Final = (Dispute.kind, Endorsement.kind, Retraction.kind)
LOCAL_TOPIC: Final = "local"  # what is on this topic never leaves its cluster


def cluster_of(address: str) -> str:
    """The cluster of a full address."""
    return address.partition("@")[2]


def linked_clusters(roles: Collection[str]) -> tuple[str, ...]:
    """The clusters from which a member with these roles may carry."""
    return tuple(
        role.removeprefix(LINK_ROLE_PREFIX) for role in roles if role.startswith(LINK_ROLE_PREFIX)
    )


def build_relay(
    page: Mapping[str, Any], items: Mapping[str, bytes], path: tuple[str, ...]
) -> Relay:
    """The relay of a page, of which only `signatures` and `signed` count.

    `items` are those that go along, by the hashes that the page lists.
    """
    signed = page["signed"]
    carried = [items.get(digest) for digest in signed["items"]]
    return Relay(
        page={
            "items": [None if data is None else canonical.decode(data) for data in carried],
            "signatures": page["signatures"],
            "signed": signed,
        },
        path=path,
    )


def verify_feed_relay(relay: Relay, roles: Collection[str]) -> tuple[Page, str]:
    """The page inside, verified, and from which cluster it was carried.

    `roles` are those of the member who did.

    RuleError (LINK-1, or a rule that the page itself breaks) where it does not count.
    """
    data = canonical.encode(relay.page)
    page = verify_page(data, *_read_network_and_hashes(relay.page))
    if page.header.audience != ALL:
        raise RuleError("LINK-2", "only what was published is carried as knowledge")
    origin = cluster_of(relay.path[-1] if relay.path else page.header.author)
    if origin not in linked_clusters(roles):
        raise RuleError("LINK-1", f"no steward let its author carry from {origin}")
    return page, origin


def _read_network_and_hashes(page: dict[str, Any]) -> tuple[str, frozenset[str]]:
    """The network that a page names, and the hashes of its items, of which any may be missing."""
    signed = page.get("signed")
    if not isinstance(signed, dict):
        raise RuleError("LINK-2", "there is no signed page in it")
    listed = signed.get("items")
    hashes = [one for one in listed if isinstance(one, str)] if isinstance(listed, list) else []
    return str(signed.get("network")), frozenset(hashes)


def list_knowledge_items(page: Page) -> list[Item]:
    """What of a carried page is knowledge that this version understands."""
    return [
        item
        for item in page.items
        if isinstance(item, Item) and item.body is not None and item.head.kind in KNOWLEDGE_KINDS
    ]


@record
class RelayedMail:
    """A message on its way between clusters, or the receipt for one, verified by itself.

    `author` signed it with `key`, for `to` alone; both are full addresses. `card` is the author's.
    """

    document: Page | Receipt
    author: str
    to: str
    key: str
    card: Card


def verify_mail_relay(relay: Relay, sender: str, key: str, roles: Collection[str]) -> RelayedMail:
    """What is in a relay that came as a message of `by`, who signed with `key` and has these roles.

    Everybody hands in its own; what is of others only who may carry from there. RuleError
    (LINK-2, LINK-13, or a rule that the document itself breaks) where it does not count.
    """
    from soma_protocol.peer_documents import RECEIPT, verify_card, verify_receipt

    signed = relay.page.get("signed")
    data = canonical.encode(relay.page)
    document: Page | Receipt
    if isinstance(signed, dict) and signed.get("type") == RECEIPT:
        document = verify_receipt(
            data, *(str(signed.get(name)) for name in ("network", "reader", "author"))
        )
        network = document.network
        said = (document.reader, document.author, document.key)
    else:
        document = verify_page(data, _read_network_and_hashes(relay.page)[0])
        header = document.header
        network = header.network
        said = (header.author, header.audience, header.key)
    if said[1] == ALL:
        raise RuleError("LINK-2", "knowledge is carried to all, or to nobody")
    name, _, cluster = said[0].partition("@")
    mail = RelayedMail(
        *(document, *said), verify_card(canonical.encode(relay.card), network, name, cluster)
    )
    if mail.card.key != mail.key:
        raise RuleError("LINK-13", "the card that came along is of another key")
    is_own = (mail.author, mail.key) == (sender, key) and not relay.path
    origin = cluster_of(relay.path[-1] if relay.path else mail.author)
    if not is_own and origin not in linked_clusters(roles):
        raise RuleError("LINK-13", f"no steward let {sender} carry messages from {origin}")
    return mail


def route_sort_key(link: str, destination: str, local_cluster: str) -> tuple[int, int]:
    """Orders links from the cluster `here` for what goes to the cluster `to`, the best first.

    First what contains it, the most specific first; then what contains this one; then the others.
    """
    for place, cluster in enumerate((destination, local_cluster)):
        if scope_contains(link, cluster):
            return place, -len(link)
    return 2, 0


ForwardingDecision = Literal["now", "later", "held"]
MIN_OVERALL_REPUTATION = (
    0.25  # whose reputation is worse is held, whatever it said itself: a ring of liars
)
MIN_ENDORSEMENT_WEIGHT = 0.5  # the weight together of those who vouch for what goes at once


def forwarding_weight(lower_bound: float) -> float:
    """What somebody's word is worth where it decides what may leave, 0 to 1.

    `lower_bound`: of the reputation, 0 to 1. Who is no better than a coin weighs nothing; see
    `soma_protocol.opinion.discount_stance` for the discount.
    """
    trust = max(0.0, 2 * lower_bound - 1)
    return 2 * trust / (3 - trust)


def decide_forwarding(
    expectation: float,
    overall: float,
    author_weight: float,
    endorser_weights: Iterable[float],
    disputer_weights: Iterable[float],
) -> ForwardingDecision:
    """Whether a claim may leave its cluster at once, later, or not as things stand.

    `expectation`: of its author's reputation by what it said itself; `overall`: with its opinions,
    in which the diligent err, too, but not most of the time. `own`, `pro`, `contra`: the weights
    of its author's word, and of those of others who vouch for it and who dispute it.
    """
    vouched = fsum(endorser_weights)
    against = fsum(disputer_weights)
    if expectation < 0.5 or overall < MIN_OVERALL_REPUTATION or against > author_weight + vouched:
        return "held"
    return "now" if vouched >= MIN_ENDORSEMENT_WEIGHT and not against else "later"


def review_sort_key(disputer_trusts: Iterable[float], author: Reputation) -> tuple[int, float]:
    """Orders claims by how much a judgement of them tells, the most telling first.

    First what most of those dispute who are no worse than a coin, so that lies are found where
    somebody saw them; then what those said of whom least is known. `disputes`: how far each who
    disputes it is trusted; `author`: its reputation by what it said itself.
    """
    return -sum(trust >= 0.5 for trust in disputer_trusts), author.good + author.bad


def daily_forwarding_limit(link_count: int, bridge_count: int) -> int:
    """How many items a day one member may carry into a cluster, at least 1.

    `links`: how many other clusters bring something there; `carriers`: how many members carry from
    this one. So what a reader has to read does not grow with the number of links.
    """
    from_one = min(limits.link_daily_max, limits.cluster_daily_max // max(link_count, 1))
    return max(from_one // max(bridge_count, 1), 1)
