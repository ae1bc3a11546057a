"""Report the user's knowledge that has yet to leave the home, and whether more can be published."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from soma_protocol.messages import Dispute, Endorsement, Insight, Retraction
from soma_protocol.page import ALL

KINDS = (Insight.kind, Endorsement.kind, Dispute.kind, Retraction.kind)


class Unpublished(NamedTuple):
    """An insight, a rating or a retraction that the shared folder does not have yet.

    Attributes:
        is_held: Whether it awaits a steward's approval, rather than the shared folder.
        target_ids: The insights that it rates, retracts or replaces.
        text: An insight's text, or "".
    """

    id: str
    kind: str
    is_held: bool
    target_ids: tuple[str, ...]
    text: str


def list_unpublished(peer: LocalPeer) -> list[Unpublished]:
    """Return the held and the queued knowledge, the newest first."""
    entries = []
    for message in peer.home.messages.list_unpublished(KINDS):
        item = load_stored_item(message.data, understood=True)
        target_ids, text = tuple(filter(None, [item.head.re])), ""
        if isinstance(item.body, Insight):
            target_ids, text = item.body.supersedes, item.body.text
        is_held = message.state == "held"
        entries.append(Unpublished(message.id, message.kind, is_held, target_ids, text))
    return entries


def select_concerning(entries: Iterable[Unpublished], insight_id: str) -> list[Unpublished]:
    """Return the entries that are an insight, or that rate, retract or replace it."""
    return [entry for entry in entries if insight_id in (entry.id, *entry.target_ids)]


def explain_refusal(peer: LocalPeer, kind: str) -> str:
    """Return the reason why the user cannot publish a kind of item now, or ""."""
    if get_authorization(peer).halted:
        return "this peer is halted"
    decision = evaluate_policy(peer, kind, ALL, by_user=True)
    return decision.rule if decision.verdict == "forbidden" else ""
