"""Read-only listings of reputations.

The formula is in `soma_protocol.reputation`, and the evidence in `peer.knowledge.reputation`.
"""

from __future__ import annotations

from dataclasses import replace

from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from peer.home.validation import check_utf8
from peer.knowledge.reputation.evidence import Evidence
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Member
from soma_protocol.names import to_short_name
from soma_protocol.records import project, record
from soma_protocol.relay import linked_clusters


@record
class EvidenceSummary(JsonModel):
    """One opinion, task result or proof that bears on a peer's reputation, for display.

    Attributes:
        good: Whether it is in the peer's favour.
        witness: The peer that gave the opinion.
        item: The id of the opinion, or None for a result or a proof.
        subject: The id of the rated item or of the task, or the key that a proof is about.
        counts: Whether it affects the score.
        weight: Its weight after decay, or 0 if it does not count.
        ignored_reason: Why it does not count.
    """

    kind: str
    good: bool
    witness: str
    item: str | None
    subject: str
    age_days: int
    counts: bool
    weight: float
    ignored_reason: str


@record
class ReputationSummary(JsonModel):
    """Another peer's reputation, from the local peer's experience and trusted peers' opinions.

    Attributes:
        member: Whether the peer is an active member of the local cluster.
        reputation: The expected reliability, from 0 to 1; 0.5 for an unknown peer.
        lower_bound: Its 5 % lower bound; 0.05 for an unknown peer.
        good: The weight of positive experiences after decay.
        bad: The weight of negative experiences after decay.
        third_party_opinions: The number of other peers' opinions on its items, trusted or not.
        discredited: Whether so many of its insights were wrong that none is shown to agents
            unasked.
        forwards_from: The clusters from which it forwards items, for which it is accountable.
        evidence: The individual evidence; filled only by `describe_reputation`.
    """

    name: str
    member: bool
    reputation: float
    lower_bound: float
    good: float
    bad: float
    third_party_opinions: int
    discredited: bool = False
    forwards_from: tuple[str, ...] = ()
    evidence: tuple[EvidenceSummary, ...] = ()


def list_reputations(peer: LocalPeer) -> list[ReputationSummary]:
    """Return the reputations of other members and of other peers with evidence, highest first."""
    scorer = ReputationScorer(peer.home, peer.address)
    reputations = scorer.list_reputations()
    members = map(peer.full_address, get_authorization(peer).other_members)
    addresses = dict.fromkeys([*members, *sorted(reputations)])
    rows = [
        _summarize_reputation(peer, scorer, address)
        for address in addresses
        if address != peer.address
    ]
    return sorted(rows, key=lambda row: (-row.reputation, row.name))


def describe_reputation(peer: LocalPeer, name: str) -> ReputationSummary:
    """Return one peer's reputation with all of the evidence behind it.

    Raises:
        NotFoundError: The peer is neither a member nor a linked author, and has no record.
        UsageError: The name is the local peer's.
    """
    check_utf8(name, "the name")
    address = peer.full_address(name)
    if address == peer.address:
        raise UsageError(
            f"{name} is the local peer, which has no reputation of its own; specify another peer"
        )
    scorer = ReputationScorer(peer.home, peer.address)
    evidence = scorer.list_evidence(address)
    is_linked_author = address in peer.home[KnowledgeStore].list_forwarded_authors()
    if not (evidence or is_linked_author) and _find_active_member(peer, address) is None:
        raise NotFoundError(
            f"no peer named {name} is known; list the known peers with `peer member reputation`"
        )
    summaries = tuple(_summarize_evidence(peer, entry) for entry in evidence)
    return replace(_summarize_reputation(peer, scorer, address), evidence=summaries)


def _find_active_member(peer: LocalPeer, address: str) -> Member | None:
    """Return the roster entry for a full address if that member has an active key."""
    authorization = get_authorization(peer)
    return (
        authorization.find_member(peer.short_name(address))
        if authorization.admits(address)
        else None
    )


def _summarize_reputation(
    peer: LocalPeer, scorer: ReputationScorer, address: str
) -> ReputationSummary:
    reputation = scorer.get_reputation(address)
    member = _find_active_member(peer, address)
    return ReputationSummary(
        name=to_short_name(address, peer.identity.cluster),
        member=member is not None,
        reputation=round(reputation.expectation, 3),
        lower_bound=round(reputation.lower_bound, 3),
        good=round(reputation.good, 3),
        bad=round(reputation.bad, 3),
        third_party_opinions=scorer.count_third_party_opinions(address),
        discredited=scorer.is_discredited(address),
        forwards_from=linked_clusters(member.roles if member else ()),
    )


def _summarize_evidence(peer: LocalPeer, entry: Evidence) -> EvidenceSummary:
    return project(
        EvidenceSummary,
        entry,
        witness=to_short_name(entry.witness, peer.identity.cluster),
        counts=entry.counts,
        weight=round(entry.remaining_weight, 3),
    )
