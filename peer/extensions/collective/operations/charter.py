"""`peer charter vote`: propose values and vote on them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

from peer.bus.mail.send import Sent
from peer.extensions.collective.voting.proposals import (
    ProposalStatus,
    list_proposals,
)
from peer.extensions.collective.voting.publishing import (
    cast_vote,
    publish_proposal,
    validate_proposal,
)
from peer.home.caller import TURN_PROGRAM, get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count, format_minute
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, Tool, operation
from peer.interfaces.parameters import Id, Param, Reason
from peer.interfaces.sending import report_sent


@operation(
    "charter vote propose",
    callers=["agent"],
    tools=[
        Tool(
            ["turn"],
            "propose",
            "Put a decision on how the team works to its vote. This counts as your yes. key: one "
            "lower-case word for the subject, such as release-day. value: the decision, one line.",
            needs_others=True,
        )
    ],
    publishes=True,
    examples=['peer charter vote propose pace slow --reason "the drive cannot keep up"'],
)
def propose(peer: LocalPeer, key: str, value: str, *, reason: Reason = "") -> Result[Sent]:
    """Put VALUE for KEY to the vote of your team's agents.

    It passes with more than half of the voters, and lapses after 24 hours. It cannot change goals,
    values or permissions.

    Note: KEY is any one word. A voter's proposal counts as its yes. The decision is shown in every
    later turn.

    Args:
        reason: Why the others should agree.

    Raises:
        UsageError: The key names the goals or values, or there are too few voters.
        SomaError: The same proposal is open, agreed or recently vetoed.
    """
    sent = publish_proposal(peer, *validate_proposal(key, value, reason))
    return report_sent(sent, _describe_next_step(peer, sent))


def _describe_next_step(peer: LocalPeer, sent: Sent) -> Iterator[str]:
    if get_agent_name(peer.caller) == TURN_PROGRAM:
        yield "End your turn; the result will wake you."
        return
    for proposal in list_proposals(peer, include_closed=False):
        if proposal.id in sent.ids:
            yield f"waiting for the votes of{_format_names(proposal.missing)}"


@operation(
    "charter vote cast",
    callers=["agent", "form"],
    tools=[Tool(["turn"], "vote", "Cast a final ballot on a proposal.", needs_others=True)],
    examples=["peer charter vote cast k3vab2c7 yes"],
)
def vote(
    peer: LocalPeer, id: Id, ballot: Annotated[Literal["yes", "no"], Param(metavar="yes|no")]
) -> Result[Sent]:
    """Publicly vote on a proposal from `peer charter vote list`.

    A vote is final.

    Note: Repeating it is safe. Conflicting votes would void each other, so the command refuses
    them.

    Raises:
        NotFoundError: The id is unknown.
        SomaError: The vote has ended, or this peer has cast a conflicting ballot.
        HumanNeededError: This peer is not one of the voters.
    """
    return report_sent(cast_vote(peer, id, ballot == "yes"))


@operation(
    "charter vote list",
    callers=["agent"],
    is_query=True,
    examples=["peer charter vote list", "peer charter vote list --all --json"],
)
def list_votes(
    peer: LocalPeer, *, everything: Annotated[bool, Param("--all")] = False
) -> Result[list[ProposalStatus]]:
    """List open, agreed and recent proposals as of your last tick.

    Note: open: vote with `peer charter vote cast ID yes|no`. agreed: the decision stands. rejected:
    too many voted no. lapsed: it was undecided after 24 hours. vetoed: by `peer approve ID --deny`.
    outdated: another decision on its key stands. untrusted: its author is not in your team.

    Args:
        everything: Include outdated and older proposals.
    """
    proposals = [
        proposal
        for proposal in list_proposals(peer, include_closed=everything)
        if not peer.caller.is_agent or proposal.state != "untrusted"
    ]
    return Result(proposals, _format_proposals(proposals, everything))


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
    if proposal.state == "untrusted":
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
    if proposal.state == "agreed" and len(proposal.yes) < proposal.needed:
        yield "    it passed with votes of peers that are no longer in your team"


def _format_names(names: Sequence[str]) -> str:
    """Format up to 12 names as a suffix, followed by the number left out."""
    listed = ", ".join(names[:12])
    remainder = f" and {len(names) - 12} more" if len(names) > 12 else ""
    return f": {output.sanitize_line(listed)}{remainder}" if names else ""
