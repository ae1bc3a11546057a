"""`peer attention`: what needs a person, and what is worth knowing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where, now
from peer.core.rows import minute, moment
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
    """What waits for the steward of this home, of which the peer that is meant knows nothing."""
    return [*_unsigned(where), *_in_mailbox(where)]


def _unsigned(where: Where) -> list[Concern]:
    """Documents that wait for signatures: urgent where this steward's is one of them."""
    from peer.api.states import Concern
    from peer.core.share import open_share, quick_look
    from peer.mail.inbox import look_seconds
    from registry.steward_documents import parts

    try:
        _, steward = where.steward()
    except SomaError:
        return []  # none lives here
    try:
        share = open_share(steward.share, steward.name)
        if not quick_look(lambda: any(parts(share)), look_seconds):
            return []
        from peer.cli.signing import open_documents
        from peer.stewards.cosigning import is_mine, waiting

        signing = open_documents(where)
        found = waiting(signing.known(), now())
    except SomaError:  # the shared folder is away, or too slow for a glance
        unknown = Concern(
            key="signatures", level="warn",
            text="whether documents wait for signatures is not known",
            mend="`peer charter waiting` shows them, or what is in the way",
            since=moment(now()), sender=steward.name,
        )  # fmt: skip
        return [unknown]
    mine = [one for one in found if is_mine(signing, one)]
    names = [steward.name] if mine else sorted({n for one in found for n in one.lacking.names})
    if not names:
        return []
    count = output.counted(len(mine or found), "document waits", "documents wait")
    concern = Concern(
        key="signatures", level="human" if mine else "warn",
        text=f"{count} for the signature of {', '.join(names)}",
        mend="`peer charter sign`" if mine else "tell them; `peer charter waiting` shows it",
        since=moment(min(one.document.body.at for one in mine or found)), sender=steward.name,
    )  # fmt: skip
    return [concern]


def _in_mailbox(where: Where) -> list[Concern]:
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
