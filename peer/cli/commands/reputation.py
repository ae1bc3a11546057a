"""`peer reputation`: how far others can be relied on, and why."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.views.reputation import ReputationSummary


@click.command(epilog=output.format_examples("peer reputation", "peer reputation librarian --json"))
@click.argument("name", required=False)
@common_options
def command(invocation: Invocation, name: str | None) -> None:
    """Show how far you rely on the others, from 0 to 1, or on NAME with every reason.

    Only your own experience counts: what you endorsed and disputed, and proofs of cheating. What
    others say is listed, and does not count. Good experience fades by half in 30 days that this
    peer runs, bad in 120; a stranger has 0.50.
    """
    found = invocation.open_peer().reputation(name)
    value = found if name is None else found[0]
    output.print_result(
        invocation,
        value,
        lambda: _format_table(found) if name is None else _format_details(found[0]),
    )


def _format_table(reputations: list[ReputationSummary]) -> Iterator[str]:
    if not reputations:
        yield "No other members yet; a steward admits them with `peer admit NAME`"
        return
    cells = [
        (
            _format_name(one),
            f"{one.reputation:.2f}",
            f"{one.at_least:.2f}",
            f"{one.good:.1f}",
            f"{one.bad:.1f}",
            str(one.of_others),
        )
        for one in reputations
    ]
    yield from output.format_table(
        ("NAME", "REPUTATION", "AT LEAST", "GOOD", "BAD", "BY OTHERS"), cells
    )


def _format_name(reputation: ReputationSummary) -> str:
    """Whose it is, and from where it brings what others say."""
    return (
        f"{reputation.name} (carries from {', '.join(reputation.carries)})"
        if reputation.carries
        else reputation.name
    )


def _format_details(reputation: ReputationSummary) -> Iterator[str]:
    yield (
        f"{output.bold(output.sanitize_line(_format_name(reputation)))}  reputation {reputation.reputation:.2f}, at least"
        f" {reputation.at_least:.2f} (good {reputation.good:.1f}, bad {reputation.bad:.1f})"
    )
    if not reputation.evidence:
        yield "  No evidence yet; endorse or dispute what it published: `peer help knowledge`"
        return
    cells = [
        (
            one.kind,
            one.by,
            one.of[: output.ID_CHARS],
            f"{one.age_days} d",
            f"{'+' if one.good else '-'}{one.left:.2f}" if one.counts else "0",
            one.why_not,
        )
        for one in reputation.evidence
    ]
    lines = output.format_table(("EVIDENCE", "BY", "OF", "AGE", "LEFT", ""), cells)
    yield from (f"  {line}" for line in lines)
    unlisted = reputation.of_others - sum(not one.counts for one in reputation.evidence)
    if unlisted > 0:
        yield f"  {unlisted} more by others, which do not count"
