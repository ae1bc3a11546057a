"""`peer attention`: what needs a person, and what is worth knowing."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation, read_wall_clock_ms
from peer.cli.options import common_options
from peer.core.text import format_minute
from peer.formatting import output
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.views.models import Notice


@click.command(epilog=output.format_examples("peer attention", "peer attention --as core --json"))
@common_options
def command(invocation: Invocation) -> None:
    """List what needs you (!), then what is only worth knowing (-), and what to do about each."""
    concerns = add_steward_notices(invocation, invocation.open_peer().notices())
    output.print_result(invocation, concerns, lambda: _format_notices(concerns))


def add_steward_notices(invocation: Invocation, notices: Iterable[Notice]) -> list[Notice]:
    """The concerns of the peer that is meant, after those of this home's steward that it lacks."""
    own = list(notices)
    return [*collect_steward_notices(invocation, [one.key for one in own]), *own]


def collect_steward_notices(invocation: Invocation, known_keys: Collection[str]) -> list[Notice]:
    """What waits for the steward of this home; `told`: the keys of what is said already."""
    from peer.views.status import SIGNATURES_NOTICE_KEY

    return [
        *([] if SIGNATURES_NOTICE_KEY in known_keys else _collect_signature_notices(invocation)),
        *_collect_mailbox_notices(invocation),
    ]


def _collect_signature_notices(invocation: Invocation) -> list[Notice]:
    """Documents that wait for signatures, also where the steward has no mailbox."""
    from peer.core.shared_folder import open_share
    from peer.views.models import Notice
    from peer.views.status import list_signature_notices

    try:
        folder, steward = invocation.steward()
        share = open_share(steward.share, steward.name)
    except SomaError:
        return []  # none lives here
    return list(
        map(Notice.from_row, list_signature_notices(folder, steward, share, read_wall_clock_ms()))
    )


def _collect_mailbox_notices(invocation: Invocation) -> list[Notice]:
    """A script that names nobody means the agent: that something waits for the person beside it."""
    from peer.api.peer import Peer
    from peer.views.status import SIGNATURES_NOTICE_KEY

    try:
        mailbox = invocation.find_approval_identity()
        if mailbox[0] == invocation.identity()[0]:
            return []
        with Peer(*mailbox) as person:
            concerns = person.notices()
    except SomaError:
        return []  # what the agent has to say is told all the same
    urgent = [one for one in concerns if one.level == "human" and one.key != SIGNATURES_NOTICE_KEY]
    text = f"{output.format_count(len(urgent), 'thing waits', 'things wait')} for {person.name}"
    mend = f"`peer attention --as {person.name}`"
    return [replace(one, key="steward", text=text, mend=mend) for one in urgent[:1]]


def _format_notices(notices: list[Notice]) -> Iterator[str]:
    if not notices:
        yield "Nothing needs you"
    for one in notices:
        mark = output.style_error("!") if one.level == "human" else "-"
        yield f"  {mark} {output.sanitize_line(one.text)}"
        since = format_minute(one.since)
        yield output.dim(f"    → {output.sanitize_line(one.mend)} (since {since} UTC)")
