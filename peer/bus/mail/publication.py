"""Queue insights and retractions for the local peer's feed, inside the caller's transaction.

The caller can therefore store an item's id together with the item, which makes publishing happen
exactly once. Policy applies as it does in `send_items`. The next tick, or `flush_feed`,
writes the items to the shared folder.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peer.bus.delivery.send import publish_feed
from peer.bus.delivery.write_heartbeat import publish_heartbeat
from peer.bus.mail.restricted import choose_restriction, flush_copies, store_restricted
from peer.bus.mail.send import ItemOptions, compose_item
from peer.home import ingest
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.trust.approvals import signed
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance import charter_rules
from peer.trust.governance.secret_screening import screen_body
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError, SomaError
from soma_protocol.messages import Dispute, Endorsement, Insight, Restriction, Retraction, Sharing
from soma_protocol.page import ALL
from soma_registry.batch import get_batching


def queue_publication(
    peer: LocalPeer,
    body: Insight | Retraction | Endorsement | Dispute | Sharing,
    *,
    is_automatic: bool,
    re: str | None = None,
    restriction: Restriction | None = None,
    detector: SecretDetector | None = None,
) -> str:
    """Queue an item for its readers, or hold it for a steward's approval, and return its id.

    Args:
        peer: The author, which must be allowed to act.
        body: The item's body.
        is_automatic: Whether no person asked for this item. Its secrets are then masked.
        re: The id of the item that it refers to.
        restriction: Its readers. Defaults to the result of `choose_restriction`.
        detector: The detector of secrets, if several items share one.

    Raises:
        HumanNeededError: The charter forbids the item. Nothing is stored.
        SomaError: The queue of approval requests is full. Nothing is stored.
    """
    body = screen_body(peer, body, is_automatic=is_automatic, detector=detector)
    restriction = restriction or choose_restriction(peer, body, re)
    options = ItemOptions(re=re, thread=re, depth=int(is_automatic), restriction=restriction)
    item = compose_item(peer, body, options)
    if restriction:
        store_restricted(peer, item)
        return item.id
    decision = charter_rules.require_not_forbidden(peer, item, ALL)
    if decision.verdict == "approve":
        if reason := signed.find_refusal_reason(peer, item):
            raise SomaError(reason)
        signed.hold_for_approval(peer, item, ALL, decision)
        signed.send_to_stewards(peer)
        return item.id
    peer.home.sent.add([item], ALL, peer.clock.wall_ms())
    ingest.ingest_knowledge(peer, item, ALL)
    return item.id


def extend_superseded(peer: LocalPeer, ids: Sequence[str]) -> tuple[str, ...]:
    """Return the ids of insights to supersede, and of those that the held ones would supersede.

    A held insight is never published once it is superseded, so its successor takes its place.
    """
    messages = peer.home.messages
    extended = list(ids)
    for request in peer.home[ApprovalStore].list_open() if ids else ():
        if request.id in ids:
            body = load_stored_item(messages.get(request.id).data, understood=True).body
            if isinstance(body, Insight):
                extended += sorted(set(body.supersedes) - messages.find_withheld(body.supersedes))
    return tuple(dict.fromkeys(extended))


def withdraw_insight(peer: LocalPeer, insight_id: str, reason: str, *, is_automatic: bool) -> None:
    """Retract one of the local peer's insights, or cancel it if it still awaits approval.

    An insight that is already retracted, cancelled, erased or denied is left alone.

    Raises:
        SomaError: The retraction cannot be published now; see `queue_publication`.
    """
    home = peer.home
    with suppress(NotFoundError):
        state = home.messages.get(insight_id, cancelled=True).state
        if state == "held" and home.retention.cancel_item(insight_id, peer.clock.wall_ms()):
            home[ApprovalStore].close(insight_id, "withdrawn")
        if state in ("held", "cancelled", "dropped", "erased"):
            return
    retractions = home.nodes.get_incoming_links([insight_id], ("retracts",))
    if all(link.author != peer.address for link in retractions.get(insight_id, ())):
        queue_publication(peer, Retraction(reason=reason), is_automatic=is_automatic, re=insight_id)


def flush_feed(peer: LocalPeer) -> None:
    """Write the queued items to the shared folder. If that fails, the next tick does it."""
    flush_copies(peer)
    with suppress(ShareError, HumanNeededError), get_batching(peer.share).batch():
        if publish_feed(peer):
            publish_heartbeat(peer, "idle")  # The heartbeat tells readers to fetch the pages.
