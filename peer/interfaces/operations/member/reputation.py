"""`peer member reputation`: show other peers' reputation and its evidence."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.local_peer import LocalPeer
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.interfaces.views.reputation import (
    ReputationSummary,
    describe_reputation,
    list_reputations,
)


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

    A reputation runs from 0 to 1.

    The evidence is your endorsements and disputes, your agents' feedback on insights, the accepted
    and rejected results of your tasks, proofs of cheating, and the opinions of trusted peers. Each
    other peer's influence is capped. Positive evidence has a half-life of 30 days of this peer's
    running time, and negative evidence one of 120. An unknown peer has 0.50. The insights of a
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
