"""Rules for gossip between clusters: verifying relays and deciding which insights to forward.

A *bridge* is a member of two clusters. It forwards a page by wrapping it, with the author's
signature intact, in a relay item. A bridge therefore cannot alter the content, and relays are
repaired, expire and can be erased like any other item.

A forwarded page is accepted only from a member with the role `link/<cluster>` for the cluster that
it comes from. The meaning of a forwarded item does not depend on the bridge.

Direct messages and their receipts are encrypted end to end. Bridges route them by a label, which
the recipient compares with the signed document inside.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from math import fsum
from typing import TYPE_CHECKING, Any, Final

from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, is_below, scope_contains
from soma_protocol.messages import (
    KNOWLEDGE_KINDS,
    Dispute,
    EncryptedMail,
    Endorsement,
    Item,
    Relay,
    Retraction,
    id_of_hash,
)
from soma_protocol.page import ALL, Page, verify_page
from soma_protocol.page import TYPE as PAGE
from soma_protocol.records import NamedTuple, record, replace

if TYPE_CHECKING:
    from soma_protocol.peer_documents import Card, Receipt

OPINION_KINDS: Final = (Dispute.kind, Endorsement.kind, Retraction.kind)
LOCAL_TOPIC: Final = "local"  # Items with this topic are never forwarded to another cluster.
OFFER_TOPIC: Final = "answers-linked"  # The author of such an insight answers other clusters.


def cluster_of(address: str) -> str:
    """Return the cluster part of a full address."""
    return address.partition("@")[2]


def is_vertical(first: str, second: str) -> bool:
    """Return whether one of two clusters lies in the other. If not, they are equals."""
    return is_below(first, second) or is_below(second, first)


def linked_clusters(roles: Collection[str]) -> tuple[str, ...]:
    """Return the clusters from which a member with these roles may forward items."""
    return tuple(
        role.removeprefix(LINK_ROLE_PREFIX) for role in roles if role.startswith(LINK_ROLE_PREFIX)
    )


def build_relay(
    page: Mapping[str, Any], items: Mapping[str, bytes], path: tuple[str, ...]
) -> Relay:
    """Wrap a signed page in a relay, the message that carries it to another cluster.

    Args:
        page: The decoded page. Only its `signatures` and `signed` fields are used.
        items: The encoded items to include, by hash. All others become null.
        path: The bridges that forwarded the page earlier.
    """
    signed = page["signed"]
    included = [items.get(digest) for digest in signed["items"]]
    return Relay(
        page={
            "items": [None if data is None else canonical.decode(data) for data in included],
            "signatures": page["signatures"],
            "signed": signed,
        },
        path=path,
    )


def verify_feed_relay(relay: Relay, roles: Collection[str]) -> tuple[Page, str]:
    """Verify a public page that was forwarded from another cluster; return it and that cluster.

    Args:
        relay: The relay body.
        roles: The roster roles of the bridge that published the relay.

    Raises:
        RuleError: The bridge is not authorized (LINK-1), or the page is invalid.
    """
    data = canonical.encode(relay.page)
    page = verify_page(data, *_read_network_and_hashes(relay.page))
    if page.header.audience != ALL:
        raise RuleError(
            "LINK-2",
            "knowledge forwarded between clusters must be a published page, not a direct message",
        )
    origin = cluster_of(relay.path[-1] if relay.path else page.header.author)
    if origin not in linked_clusters(roles):
        raise RuleError("LINK-1", f"the bridge is not authorized to forward items from {origin}")
    return page, origin


def _read_network_and_hashes(page: dict[str, Any]) -> tuple[str, frozenset[str]]:
    """Read the network id and item hashes from an unverified page."""
    signed = page.get("signed")
    if not isinstance(signed, dict):
        raise RuleError("LINK-2", "the item forwarded from another cluster contains no signed page")
    listed = signed.get("items")
    hashes = (
        [digest for digest in listed if isinstance(digest, str)] if isinstance(listed, list) else []
    )
    return str(signed.get("network")), frozenset(hashes)


def list_gossip_items(page: Page) -> list[Item]:
    """Return the valid knowledge items of a forwarded page."""
    return [
        item
        for item in page.items
        if isinstance(item, Item) and item.body is not None and item.head.kind in KNOWLEDGE_KINDS
    ]


@record
class RelayedMail:
    """An encrypted message or receipt in transit between clusters, with its author's card."""

    encrypted: EncryptedMail
    card: Card

    @property
    def author(self) -> str:
        """The full address of the peer that signed the card."""
        return f"{self.card.name}@{self.card.cluster}"

    @property
    def to(self) -> str:
        """The full address of the only recipient."""
        return self.encrypted.to


def label_mail(document: Mapping[str, Any]) -> EncryptedMail:
    """Return the facts that bridges learn about a valid page or receipt, given in decoded form."""
    signed = document["signed"]
    if signed["type"] != PAGE:
        positions = [stream.get("received", 0) for stream in signed.get("streams", ())]
        digest = canonical.sha256_hex(canonical.encode({"received": positions}))
        return EncryptedMail(to=signed["author"], digest=digest, is_receipt=True)
    label = EncryptedMail(
        to=signed["audience"], digest=canonical.sha256_hex(canonical.encode(signed))
    )
    if not document["items"]:
        return label
    item = document["items"][0]
    item_id = None if item.get("auto") else id_of_hash(signed["items"][0])
    return replace(label, item_kind=item["kind"], item=item_id)


def verify_decrypted_mail(mail: RelayedMail, data: bytes) -> Page | Receipt:
    """Verify the plaintext of relayed mail, and check that its label and card match it.

    Raises:
        RuleError: LINK-13, LINK-30, or a rule that the document or its item breaks.
    """
    from soma_protocol.peer_documents import verify_receipt

    document: Page | Receipt
    if mail.encrypted.is_receipt:
        document = verify_receipt(data, mail.card.network, mail.author, mail.to)
        signer = (document.reader, document.key)
    else:
        document = verify_page(data, mail.card.network)
        signer = (document.header.author, document.header.key)
        if len(document.items) > 1 or not all(isinstance(item, Item) for item in document.items):
            raise RuleError("LINK-13", "the forwarded page has an invalid item or several items")
    if signer != (mail.author, mail.card.key):
        raise RuleError("LINK-13", "the forwarded document and its card have different signers")
    if label_mail(canonical.decode(data)) != replace(mail.encrypted, ciphertext=None):
        raise RuleError("LINK-30", "the forwarded document does not match its label")
    return document


def verify_mail_relay(relay: Relay, sender: str, key: str, roles: Collection[str]) -> RelayedMail:
    """Verify a wrapper (relay) that carries a direct message or a receipt between clusters.

    Any member may submit its own document. Only an authorized bridge may forward another peer's.

    Args:
        relay: The relay body.
        sender: The full address of the peer that sent the relay.
        key: The key that the sender signed with.
        roles: The sender's roster roles.

    Raises:
        RuleError: LINK-13, or a rule that the card breaks.
    """
    from soma_protocol.peer_documents import verify_card

    signed = (relay.card or {}).get("signed")
    if relay.mail is None or not isinstance(signed, dict):
        raise RuleError("LINK-13", "the relay lacks the encrypted mail or its author's card")
    network, name, cluster = (str(signed.get(name)) for name in ("network", "name", "cluster"))
    mail = RelayedMail(
        relay.mail, verify_card(canonical.encode(relay.card), network, name, cluster)
    )
    is_from_author = (mail.author, mail.card.key) == (sender, key) and not relay.path
    origin = cluster_of(relay.path[-1] if relay.path else mail.author)
    if not is_from_author and origin not in linked_clusters(roles):
        raise RuleError("LINK-13", f"{sender} is not authorized to forward messages from {origin}")
    return mail


def route_sort_key(link: str, destination: str, local_cluster: str) -> tuple[int, int]:
    """Return a sort key that ranks a linked cluster as the next hop for a message, best first.

    Links that contain the destination come first, then links that contain the local cluster, each
    with the most specific first, and then all others.

    Args:
        link: The linked cluster to rank.
        destination: The recipient's cluster.
        local_cluster: The cluster that the message is in now.
    """
    for priority, cluster in enumerate((destination, local_cluster)):
        if scope_contains(link, cluster):
            return priority, -len(link)
    return 2, 0


# Below this, an author's insights are held even if they were accurate. This stops colluding liars.
MIN_OVERALL_REPUTATION = 0.25


class Support(NamedTuple):
    """The strength of an insight's endorsements. The greater value is forwarded first.

    Attributes:
        weight: The earned trust of its endorsers, minus that of its disputers.
        margin: The number of endorsers minus that of disputers. It only breaks ties, so no number
            of unknown peers outranks one that has earned trust.
    """

    weight: float
    margin: int


NO_SUPPORT: Final = Support(0.0, 0)


def compute_support(endorser_trusts: Iterable[float], disputer_trusts: Iterable[float]) -> Support:
    """Weigh the opinions on an insight by the trust in their authors, from 0 to 1.

    An unknown peer has the trust 0.5. Peers below that are ignored.
    """
    endorsers = [2 * trust - 1 for trust in endorser_trusts if trust >= 0.5]
    disputers = [2 * trust - 1 for trust in disputer_trusts if trust >= 0.5]
    return Support(fsum(endorsers) - fsum(disputers), len(endorsers) - len(disputers))


def is_held(expectation: float, overall: float, author_trust: float, support: Support) -> bool:
    """Return whether a bridge withholds an insight. Scores are from 0 to 1.

    Args:
        expectation: The author's reputation from its own insights.
        overall: The author's reputation including its endorsements and disputes. The threshold is
            lower, because honest raters also make mistakes.
        author_trust: The trust in the author. If it has earned any, that counts like an endorser's.
        support: The opinions of other peers.
    """
    weight = support.weight + max(2 * author_trust - 1, 0.0)
    return (
        expectation < 0.5
        or overall < MIN_OVERALL_REPUTATION
        or Support(weight, support.margin) < NO_SUPPORT
    )


def daily_vertical_limit(member_count: int, bridge_count: int, *, is_downward: bool) -> int:
    """Return how many items one bridge may forward per day on a link of a hierarchy, at least 1.

    Args:
        member_count: The members of the lower cluster and of all clusters in it. Their stewards can
            invent members, so only `link_members_max` count.
        bridge_count: The number of bridges on this link.
        is_downward: Whether the items go down, where each question may bring several.
    """
    members = min(max(member_count, limits.link_members), limits.link_members_max)
    per_link = limits.link_daily_max * members // limits.link_members
    if is_downward:
        per_link *= limits.question_matches_max
    return max(per_link // max(bridge_count, 1), 1)


def daily_forwarding_limit(link_count: int, bridge_count: int) -> int:
    """Return how many items one forwarding peer (bridge) may bring into a cluster per day.

    The result is at least 1. This rate limit keeps a cluster's incoming volume independent of its
    number of links.

    Args:
        link_count: The number of equals that forward into the destination.
        bridge_count: The number of bridges on this link.
    """
    per_link = min(limits.link_daily_max, limits.cluster_daily_max // max(link_count, 1))
    return max(per_link // max(bridge_count, 1), 1)
