"""`peer vote propose / list / cast`: values that the members of a network agree on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import because_option, parse_item_id
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.text import format_minute
from peer.formatting import output

if TYPE_CHECKING:
    from peer.voting.proposals import ProposalStatus


@click.group(
    epilog=output.format_examples(
        "peer vote propose pace slow", "peer vote list", "peer vote cast k3vab2c7 yes"
    )
)
@common_options
def command(invocation: Invocation) -> None:
    """Propose a value, see how the votes stand, and vote."""


@command.command(
    epilog=output.format_examples(
        "peer vote propose pace slow",
        'peer vote propose pace slow --because "the drive cannot keep up"',
    )
)
@click.argument("key")
@click.argument("value")
@because_option("Why the others should agree")
@common_options
def propose(invocation: Invocation, key: str, value: str, because: str) -> None:
    """Propose VALUE for KEY publicly.

    It is agreed once two thirds have voted yes. The charter says which keys can be voted on, and
    which members decide. Proposing is not voting: `peer vote cast ID yes` is.
    """
    sent = invocation.open_peer().propose(key, value, reason=because)
    output.print_sent(invocation, sent)
    if not invocation.json:
        output.print_note(f"to vote for it: peer vote cast {sent.ids[0][: output.ID_CHARS]} yes")


@command.command(epilog=output.format_examples("peer vote cast k3vab2c7 yes"))
@click.argument("id", callback=parse_item_id)
@click.argument("ballot", metavar="yes|no", type=click.Choice(("yes", "no")))
@common_options
def cast(invocation: Invocation, id: str, ballot: str) -> None:
    """Vote publicly on a proposal; `peer vote list` shows them.

    A vote is signed and final. Casting the same vote again does no harm. Whoever votes yes and no
    on one proposal, or yes to two values of one key, no longer counts in that vote, so this program
    refuses to do that.
    """
    output.print_sent(invocation, invocation.open_peer().vote(id, ballot == "yes"))


@command.command(
    "list", epilog=output.format_examples("peer vote list", "peer vote list --all --json")
)
@click.option("--all", "everything", is_flag=True, help="Also what is vetoed, void or outdated")
@common_options
def list_(invocation: Invocation, everything: bool) -> None:
    """List the proposals that are open or agreed, as of your last tick.

    open: `peer vote cast ID yes|no`. agreed: it holds. vetoed: a steward denied it. void: a steward
    closed the vote, or it was decided twice. outdated: another value won, the vote is long over, or
    the charter names other voters. early: an earlier vote on this key is not over here.
    """
    found = invocation.open_peer().proposals(everything=everything)
    output.print_result(invocation, found, lambda: _format_proposals(found, everything))


def _format_proposals(proposals: list[ProposalStatus], include_closed: bool) -> Iterator[str]:
    if not proposals:
        yield "No proposals" if include_closed else "No open proposals, and nothing agreed yet"
    for number, one in enumerate(proposals):
        if number:
            yield ""
        yield from _format_proposal(one)


def _format_proposal(proposal: ProposalStatus) -> Iterator[str]:
    short = proposal.id[: output.ID_CHARS]
    state = output.style_success(proposal.state) if proposal.state == "agreed" else proposal.state
    yield f"{output.bold(short)}  {output.sanitize_line(proposal.key)} = {output.sanitize_line(proposal.value)}  {state}"
    at = format_minute(proposal.at)
    yield output.dim(
        f"    by {output.sanitize_line(proposal.sender)}, {at}, vote {proposal.version} on {output.sanitize_line(proposal.key)}"
    )
    if proposal.because:
        yield f"{output.MARGIN}{output.sanitize_line(proposal.because)}"
    if proposal.needed is None:
        yield "    who may vote is not known here yet; run `peer tick`"
        return
    yield f"    {len(proposal.yes)} of {proposal.voters} voted yes, {proposal.needed} are needed{_format_names(proposal.yes)}"
    if proposal.no:
        yield f"    {len(proposal.no)} voted no{_format_names(proposal.no)}"
    if proposal.missing and proposal.state == "open":
        yield f"    {len(proposal.missing)} have not voted yet{_format_names(proposal.missing)}"
    if proposal.void:
        names = _format_names([both["name"] for both in proposal.void])
        yield output.style_error(
            f"    {len(proposal.void)} voted both yes and no, which does not count{names}"
        )
    yield from _format_compromised_votes(proposal, short)


def _format_compromised_votes(proposal: ProposalStatus, short_id: str) -> Iterator[str]:
    """Whose votes do not count because somebody else may have signed them; what can be done."""
    if not proposal.compromised:
        return
    count = output.format_count(len(proposal.compromised), "vote does", "votes do")
    names = _format_names(proposal.compromised)
    yield output.style_error(
        f"    {count} not count, because somebody else may have the key{names}"
    )
    if proposal.needed and proposal.state == "agreed" and len(proposal.yes) < proposal.needed:
        yield f"    it was agreed with such a vote; a steward can undo it with `peer deny {short_id}`"
    elif proposal.state == "open":
        yield "    a steward lets new keys vote by naming a newer members' list in the charter"


def _format_names(names: Sequence[str]) -> str:
    shown = ", ".join(names[:12])
    more = f" and {len(names) - 12} more" if len(names) > 12 else ""
    return f": {output.sanitize_line(shown)}{more}" if names else ""
