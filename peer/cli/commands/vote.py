"""`peer vote propose / list / cast`: values that the members of a network agree on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import because_option, item_id
from peer.cli.where import Where
from peer.core.rows import minute

if TYPE_CHECKING:
    from peer.voting.proposals import Proposed


@click.group(
    epilog=output.examples(
        "peer vote propose pace slow", "peer vote list", "peer vote cast k3vab2c7 yes"
    )
)
@common
def command(where: Where) -> None:
    """Propose a value, see how the votes stand, and vote."""


@command.command(
    epilog=output.examples(
        "peer vote propose pace slow",
        'peer vote propose pace slow --because "the drive cannot keep up"',
    )
)
@click.argument("key")
@click.argument("value")
@because_option("Why the others should agree")
@common
def propose(where: Where, key: str, value: str, because: str) -> None:
    """Propose VALUE for KEY publicly.

    It is agreed once two thirds have voted yes. The charter says which keys can be voted on, and
    which members decide. Proposing is not voting: `peer vote cast ID yes` is.
    """
    sent = where.peer().propose(key, value, because=because)
    output.sent(where, sent)
    if not where.json:
        output.aside(f"to vote for it: peer vote cast {sent.ids[0][: output.ID_CHARS]} yes")


@command.command(epilog=output.examples("peer vote cast k3vab2c7 yes"))
@click.argument("id", callback=item_id)
@click.argument("ballot", metavar="yes|no", type=click.Choice(("yes", "no")))
@common
def cast(where: Where, id: str, ballot: str) -> None:
    """Vote publicly on a proposal; `peer vote list` shows them.

    A vote is signed and final. Casting the same vote again does no harm. Whoever votes yes and no
    on one proposal, or yes to two values of one key, no longer counts in that vote, so this program
    refuses to do that.
    """
    output.sent(where, where.peer().vote(id, ballot == "yes"))


@command.command("list", epilog=output.examples("peer vote list", "peer vote list --all --json"))
@click.option("--all", "everything", is_flag=True, help="Also what is vetoed, void or outdated")
@common
def list_(where: Where, everything: bool) -> None:
    """List the proposals that are open or agreed, as of your last tick.

    open: `peer vote cast ID yes|no`. agreed: it holds. vetoed: a steward denied it. void: a steward
    closed the vote, or it was decided twice. outdated: another value won, the vote is long over, or
    the charter names other voters. early: an earlier vote on this key is not over here.
    """
    found = where.peer().proposals(everything=everything)
    output.answer(where, found, lambda: _lines(found, everything))


def _lines(found: list[Proposed], everything: bool) -> Iterator[str]:
    if not found:
        yield "No proposals" if everything else "No open proposals, and nothing agreed yet"
    for number, one in enumerate(found):
        if number:
            yield ""
        yield from _proposal(one)


def _proposal(one: Proposed) -> Iterator[str]:
    short = one.id[: output.ID_CHARS]
    state = output.good(one.state) if one.state == "agreed" else one.state
    yield f"{output.bold(short)}  {output.line(one.key)} = {output.line(one.value)}  {state}"
    at = minute(one.at)
    yield output.dim(
        f"    by {output.line(one.sender)}, {at}, vote {one.version} on {output.line(one.key)}"
    )
    if one.because:
        yield f"{output.MARGIN}{output.line(one.because)}"
    if one.needed is None:
        yield "    who may vote is not known here yet; run `peer tick`"
        return
    yield f"    {len(one.yes)} of {one.voters} voted yes, {one.needed} are needed{_names(one.yes)}"
    if one.no:
        yield f"    {len(one.no)} voted no{_names(one.no)}"
    if one.missing and one.state == "open":
        yield f"    {len(one.missing)} have not voted yet{_names(one.missing)}"
    if one.void:
        names = _names([both["name"] for both in one.void])
        yield output.bad(f"    {len(one.void)} voted both yes and no, which does not count{names}")
    yield from _compromised(one, short)


def _compromised(one: Proposed, short: str) -> Iterator[str]:
    """Whose votes do not count because somebody else may have signed them; what can be done."""
    if not one.compromised:
        return
    count = output.counted(len(one.compromised), "vote does", "votes do")
    names = _names(one.compromised)
    yield output.bad(f"    {count} not count, because somebody else may have the key{names}")
    if one.needed and one.state == "agreed" and len(one.yes) < one.needed:
        yield f"    it was agreed with such a vote; a steward can undo it with `peer deny {short}`"
    elif one.state == "open":
        yield "    a steward lets new keys vote by naming a newer members' list in the charter"


def _names(names: Sequence[str]) -> str:
    shown = ", ".join(names[:12])
    more = f" and {len(names) - 12} more" if len(names) > 12 else ""
    return f": {output.line(shown)}{more}" if names else ""
