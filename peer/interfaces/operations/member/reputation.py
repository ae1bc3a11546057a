"""`peer member reputation`: show other peers' reputation and its evidence.

The formula is in `soma_protocol.reputation`, and the evidence in `peer.knowledge.reputation`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from peer.home.validation import check_utf8
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.knowledge.reputation.evidence import Evidence
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Member
from soma_protocol.names import to_short_name
from soma_protocol.records import project, record
from soma_protocol.relay import linked_clusters


@operation(
    "member reputation",
    callers=("agent",),
    is_query=True,
    examples=[
        "peer member reputation",
        "peer member reputation librarian",
    ],
)
def reputation(
    peer: LocalPeer, name: str | None = None
) -> Result[list[ReputationSummary] | ReputationSummary]:
    """Show other peers' reputation, or the evidence about NAME.

    A reputation is (good + 1) / (good + bad + 2). Good evidence has a half-life of 30 days of this
    peer's running time, and bad evidence one of 120. An unknown peer has 0.50.

    Note: The evidence is your endorsements and disputes, your agents' feedback on insights, the
    accepted and rejected results of your tasks, proofs of cheating, and the opinions of trusted
    peers. Each insight counts once, and each other peer's influence is capped. The insights of a
    discredited peer are not added to your agents' prompts.

    Raises:
        NotFoundError: The name is unknown.
    """
    if name is None:
        reputations = list_reputations(peer)
        return Result(reputations, _format_table(reputations))
    summary = describe_reputation(peer, name)
    return Result(summary, _format_details(summary, peer.name))


def _format_table(reputations: list[ReputationSummary]) -> Iterator[str]:
    """Yield a table with one row per peer."""
    if not reputations:
        yield "No other permanent members; add one with `peer member invite NAME`"
        return
    cells = [
        (
            _format_name(reputation),
            f"{reputation.reputation:.2f}",
            f"{reputation.lower_bound:.2f}",
            f"{reputation.good:.1f}",
            f"{reputation.bad:.1f}",
            str(reputation.third_party_opinions),
        )
        for reputation in reputations
    ]
    yield from output.format_table(
        ("NAME", "REPUTATION", "AT LEAST", "GOOD", "BAD", "THIRD-PARTY"), cells
    )


def _format_name(reputation: ReputationSummary) -> str:
    """Format a peer's name, whether it is discredited, and the clusters that it bridges."""
    remarks = ["discredited"] if reputation.discredited else []
    if reputation.forwards_from:
        remarks.append(f"link to {', '.join(reputation.forwards_from)}")
    return f"{reputation.name} ({'; '.join(remarks)})" if remarks else reputation.name


def _format_details(reputation: ReputationSummary, local_name: str) -> Iterator[str]:
    """Yield one peer's reputation and a table of the evidence for it."""
    name = output.bold(output.sanitize_line(_format_name(reputation)))
    yield (
        f"{name}  reputation {reputation.reputation:.2f}, at least"
        f" {reputation.lower_bound:.2f} (good {reputation.good:.1f}, bad {reputation.bad:.1f})"
    )
    if not reputation.evidence:
        yield "  No evidence yet; endorse or dispute what it published: `peer help knowledge`"
        return
    cells = [
        (
            evidence.kind,
            evidence.witness,
            evidence.subject[: output.ID_CHARS],
            f"{evidence.age_days} d",
            f"{'+' if evidence.good else '-'}{evidence.weight:.2f}" if evidence.counts else "0",
            evidence.ignored_reason,
        )
        for evidence in reputation.evidence
    ]
    lines = output.format_table(("EVIDENCE", "BY", "ITEM", "AGE", "WEIGHT", ""), cells)
    yield from (f"  {line}" for line in lines)
    unlisted = reputation.third_party_opinions - sum(
        evidence.witness != local_name for evidence in reputation.evidence
    )
    if unlisted > 0:
        yield f"  {unlisted} more opinions from other peers, which do not count"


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
    is_linked_author = bool(peer.home[KnowledgeStore].list_sources(address))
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
