"""`peer charter vote`: propose values and vote on them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from peer.extensions.collective.api import Votes
from peer.extensions.collective.voting.proposals import ProposalStatus
from peer.extensions.collective.voting.regional import ClusterTally
from peer.interfaces.cli.arguments import parse_item_id, reason_option
from peer.interfaces.cli.commands.charter import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count, format_minute


@group.group(
    "vote",
    callers=("agent",),
    examples=[
        "peer charter vote propose pace slow",
        "peer charter vote list",
        "peer charter vote cast k3vab2c7 yes",
    ],
)
def command(invocation: Invocation) -> None:
    """Propose a value, list the proposals, and vote."""


@command.command(
    "propose",
    callers=("agent",),
    examples=[
        "peer charter vote propose pace slow",
        'peer charter vote propose pace slow --reason "the drive cannot keep up"',
    ],
)
@click.argument("key")
@click.argument("value")
@reason_option("Why the others should agree")
@allow_secret_option
def propose_value(invocation: Invocation, key: str, value: str, reason: str) -> None:
    """Put VALUE for KEY to the vote of your team's agents.

    KEY is any one word. The proposal passes once more than half of the voters have voted yes, and
    lapses after 24 hours. A voter's proposal counts as its yes. The decision is shown in every
    later turn. It cannot change goals, values or permissions.
    """
    peer = invocation.open_peer()
    sent = Votes(peer).propose(key, value, reason=reason)
    output.print_sent(invocation, sent)
    for proposal in [] if invocation.json else Votes(peer).proposals():
        if proposal.id in sent.ids and proposal.region:
            output.print_note(
                "the members of the region's clusters can vote once their bridges sync"
            )
        elif proposal.id in sent.ids:
            output.print_note(f"waiting for the votes of{_format_names(proposal.missing)}")


@command.command("cast", callers=("agent",), examples=["peer charter vote cast k3vab2c7 yes"])
@click.argument("id", callback=parse_item_id)
@click.argument("ballot", metavar="yes|no", type=click.Choice(("yes", "no")))
def cast_vote(invocation: Invocation, id: str, ballot: str) -> None:
    """Publicly vote on a proposal from `peer charter vote list`.

    A vote is signed and final, and repeating it is safe. Conflicting votes would void each other,
    so the command refuses them.
    """
    output.print_sent(invocation, Votes(invocation.open_peer()).vote(id, ballot == "yes"))


@command.command(
    "list",
    callers=("agent",),
    examples=["peer charter vote list", "peer charter vote list --all --json"],
)
@click.option("--all", "include_all", is_flag=True, help="Include outdated and older proposals")
def list_proposals(invocation: Invocation, include_all: bool) -> None:
    """List open, agreed and recent proposals as of your last tick.

    open: vote with `peer charter vote cast ID yes|no`. agreed: the decision stands. rejected: too
    many voted no. lapsed: it was undecided after 24 hours. vetoed: by `peer steward deny ID`.
    outdated: another decision on its key stands. untrusted: its author is not in your team.

    Only for regions: void: a steward closed the vote, or it was decided twice. early: this peer has
    not yet seen an earlier vote on the key finish. unverified: a region reports it as agreed, but
    the ballots received here do not prove that.
    """
    proposals = Votes(invocation.open_peer()).proposals(everything=include_all)
    output.print_result(invocation, proposals, lambda: _format_proposals(proposals, include_all))


def _format_proposals(proposals: list[ProposalStatus], include_closed: bool) -> Iterator[str]:
    if not proposals:
        yield "No proposals" if include_closed else "No open proposals, and nothing agreed yet"
    for number, proposal in enumerate(proposals):
        if number:
            yield ""
        yield from _format_proposal(proposal)


def _format_proposal(proposal: ProposalStatus) -> Iterator[str]:
    """Yield one proposal with its state and tally."""
    short_id = proposal.id[: output.ID_CHARS]
    state = output.style_success(proposal.state) if proposal.state == "agreed" else proposal.state
    yield (
        f"{output.bold(short_id)}  {output.sanitize_line(proposal.key)} = "
        f"{output.sanitize_line(proposal.value)}  {state}"
    )
    proposed_at = format_minute(proposal.at)
    deadline = proposal.deadline if proposal.state == "open" else None
    until = f", open until {format_minute(deadline)}" if deadline else ""
    yield output.dim(f"    by {output.sanitize_line(proposal.sender)}, {proposed_at}{until}")
    if proposal.reason:
        yield f"{output.MARGIN}{output.sanitize_line(proposal.reason)}"
    if proposal.region is not None:
        yield from _format_region(proposal.region, "    ")
        if proposal.state == "unverified":
            yield "    reported as agreed, but the ballots received here do not prove it"
        if proposal.needed is None:
            return
        yield "    in your cluster:"
    if proposal.needed is None or proposal.state == "untrusted":
        yield "    its author is not in your team, so its votes are not counted here"
        return
    yield (
        f"    {len(proposal.yes)} of {proposal.voters} voted yes, "
        f"{format_count(proposal.needed, 'is', 'are')} needed{_format_names(proposal.yes)}"
    )
    if proposal.no:
        yield f"    {len(proposal.no)} voted no{_format_names(proposal.no)}"
    if proposal.missing and proposal.state == "open":
        count = format_count(len(proposal.missing), "has", "have")
        yield f"    {count} not voted yet{_format_names(proposal.missing)}"
    if proposal.deadline and proposal.state == "agreed" and len(proposal.yes) < proposal.needed:
        yield "    it passed with votes of peers that are no longer in your team"


def _format_region(tally: ClusterTally, indent: str) -> Iterator[str]:
    """Yield the tally of a region or cluster, followed by those of the clusters inside it."""
    if tally.vote == "unknown":
        yield f"{indent}{tally.cluster}: unknown, because its roster has not been verified"
        return
    voters = format_count(tally.voters, "cluster" if tally.clusters else "member")
    counts = f"{tally.yes} yes, {tally.no} no of {voters}; {tally.needed} needed"
    yield f"{indent}{tally.cluster}: {tally.vote} ({counts})"
    for part in tally.clusters:
        yield from _format_region(part, indent + "  ")


def _format_names(names: Sequence[str]) -> str:
    """Format up to 12 names as a suffix, followed by the number left out."""
    listed = ", ".join(names[:12])
    remainder = f" and {len(names) - 12} more" if len(names) > 12 else ""
    return f": {output.sanitize_line(listed)}{remainder}" if names else ""
