"""`peer approve ID`: a steward says yes to exactly one thing."""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.shown import fold
from peer.cli.signing import open_signing, passphrase_option
from peer.cli.typed import id_argument
from peer.cli.where import Where
from protocol.errors import NotFoundError

if TYPE_CHECKING:
    from peer.stewards.approvals import Answerable


@click.command(
    epilog=output.examples("peer approve k3vab2c7", "peer approve k3va --passphrase-file F")
)
@id_argument
@passphrase_option
@common
def command(where: Where, id: str, passphrase_file: str | None) -> None:
    """Approve the request ID of `peer approvals`; needs a home with a steward's key and mailbox.

    What you approve is shown first: exactly this text, from this peer, to these readers, for 7
    days. The peer sends it at its next tick.
    """
    decide(where, id, passphrase_file, yes=True, because="")


def decide(where: Where, id: str, passphrase_file: str | None, *, yes: bool, because: str) -> None:
    """Find what the id means, show it, sign the answer and place it."""
    from peer.api.peer import Peer
    from peer.stewards.approvals import find_answerable, sign_answer

    signing = open_signing(where, passphrase_file)
    there = where.steward_mailbox()
    if there is None:
        steward = signing.identity.name
        join = f"peer join {quote(signing.identity.share)} --name {steward}"
        raise NotFoundError(
            f"this home has no mailbox of {steward} that peers could ask; run `{join}`, then"
            f" `peer admit {steward} --steward`"
        )
    mailbox = Peer(*there, ends_when_frozen=True).running
    what = find_answerable(mailbox, id)
    _show(what, yes=yes)
    done = sign_answer(signing, mailbox, what, yes=yes, because=because)
    value = {
        "id": what.id, "decision": done.decision, "scope": what.scope, "of": what.hash,
        "because": because, "digest": done.digest, "changed": not done.again,
    }  # fmt: skip
    before = " already" if done.again else ""
    word = "approved" if yes else "denied"
    late = "" if yes or what.votes else ", unless it was sent before"
    output.done(
        where,
        value,
        lambda: [f"{what.id} is {word}{before}; {what.scope} sees it at its next tick{late}"],
    )


def _show(what: Answerable, *, yes: bool) -> None:
    output.aside("to be approved:" if yes else "to be denied:")
    for line in what.words:
        output.aside(f"  {output.line(line)}")
    if what.quoted:
        output.aside(f"  {output.line(what.scope)} wrote:")
    columns = output.screen(err=True)
    for line in what.quoted:
        for row in fold(output.harmless(line), columns and columns - len(output.MARGIN)):
            output.say(output.MARGIN + row, err=True)  # no command in it is ours to complete
