"""`peer attention`: what needs a person, and what is worth knowing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from peer.core.rows import minute
from protocol.errors import SomaError
from protocol.records import replace

if TYPE_CHECKING:
    from peer.api.states import Concern


@click.command(epilog=output.examples("peer attention", "peer attention --as core --json"))
@common
def command(where: Where) -> None:
    """List what needs you (!), then what is only worth knowing (-), and what to do about each."""
    concerns = [*for_steward(where), *where.peer().concerns()]
    output.answer(where, concerns, lambda: _lines(concerns))


def for_steward(where: Where) -> list[Concern]:
    """A script that names nobody means the agent: that something waits for the person beside it."""
    from peer.api.peer import Peer

    try:
        mailbox = where.asker()
        if mailbox[0] == where.identity()[0]:
            return []
        with Peer(*mailbox) as person:
            urgent = [one for one in person.concerns() if one.level == "human"]
    except SomaError:
        return []  # what the agent has to say is told all the same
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
