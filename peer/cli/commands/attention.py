"""`peer attention`: what needs a person, and what is worth knowing."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where, now
from peer.core.rows import minute
from protocol.errors import SomaError
from protocol.records import replace

if TYPE_CHECKING:
    from peer.api.states import Concern


@click.command(epilog=output.examples("peer attention", "peer attention --as core --json"))
@common
def command(where: Where) -> None:
    """List what needs you (!), then what is only worth knowing (-), and what to do about each."""
    concerns = with_steward(where, where.peer().concerns())
    output.answer(where, concerns, lambda: _lines(concerns))


def with_steward(where: Where, concerns: Iterable[Concern]) -> list[Concern]:
    """The concerns of the peer that is meant, after those of this home's steward that it lacks."""
    own = list(concerns)
    return [*for_steward(where, [one.key for one in own]), *own]


def for_steward(where: Where, told: Collection[str]) -> list[Concern]:
    """What waits for the steward of this home; `told`: the keys of what is said already."""
    from peer.api.overview import SIGNATURES

    return [*([] if SIGNATURES in told else _unsigned(where)), *_in_mailbox(where)]


def _unsigned(where: Where) -> list[Concern]:
    """Documents that wait for signatures, also where the steward has no mailbox."""
    from peer.api.overview import signatures
    from peer.api.states import Concern
    from peer.core.share import open_share

    try:
        folder, steward = where.steward()
        share = open_share(steward.share, steward.name)
    except SomaError:
        return []  # none lives here
    return list(map(Concern.from_row, signatures(folder, steward, share, now())))


def _in_mailbox(where: Where) -> list[Concern]:
    """A script that names nobody means the agent: that something waits for the person beside it."""
    from peer.api.overview import SIGNATURES
    from peer.api.peer import Peer

    try:
        mailbox = where.asker()
        if mailbox[0] == where.identity()[0]:
            return []
        with Peer(*mailbox) as person:
            concerns = person.concerns()
    except SomaError:
        return []  # what the agent has to say is told all the same
    urgent = [one for one in concerns if one.level == "human" and one.key != SIGNATURES]
    text = f"{output.counted(len(urgent), 'thing waits', 'things wait')} for {person.name}"
    mend = f"`peer attention --as {person.name}`"
    return [replace(one, key="steward", text=text, mend=mend) for one in urgent[:1]]


def _lines(concerns: list[Concern]) -> Iterator[str]:
    if not concerns:
        yield "Nothing needs you"
    for one in concerns:
        mark = output.bad("!") if one.level == "human" else "-"
        yield f"  {mark} {output.line(one.text)}"
        since = minute(one.since)
        yield output.dim(f"    → {output.line(one.mend)} (since {since} UTC)")
