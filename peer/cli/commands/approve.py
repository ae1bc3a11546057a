"""`peer approve ID`: a steward says yes to exactly one thing."""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import id_argument
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import open_signing, passphrase_option
from peer.formatting import output
from peer.formatting.terminal import wrap_line
from soma_protocol.errors import NotFoundError

if TYPE_CHECKING:
    from peer.stewards.decisions import DecisionSubject


@click.command(
    epilog=output.format_examples("peer approve k3vab2c7", "peer approve k3va --passphrase-file F")
)
@id_argument
@passphrase_option
@common_options
def command(invocation: Invocation, id: str, passphrase_file: str | None) -> None:
    """Approve the request ID of `peer approvals`; needs a home with a steward's key and mailbox.

    What you approve is shown first: exactly this text, from this peer, to these readers, for 7
    days. The peer sends it at its next tick.
    """
    decide_request(invocation, id, passphrase_file, approve=True, reason="")


def decide_request(
    invocation: Invocation, id: str, passphrase_file: str | None, *, approve: bool, reason: str
) -> None:
    """Find what the id means, show it, sign the answer and place it."""
    from peer.api.peer import Peer
    from peer.stewards.decisions import find_decision_subject, sign_decision

    signing = open_signing(invocation, passphrase_file)
    there = invocation.steward_mailbox()
    if there is None:
        steward = signing.identity.name
        join = f"peer join {quote(signing.identity.share)} --name {steward}"
        raise NotFoundError(
            f"this home has no mailbox of {steward} that peers could ask; run `{join}`, then"
            f" `peer admit {steward} --steward`"
        )
    mailbox = Peer(*there, exit_on_hang=True).context
    what = find_decision_subject(mailbox, id)
    _show_request(what, approve=approve)
    done = sign_decision(signing, mailbox, what, approve=approve, reason=reason)
    value = {
        "id": what.id,
        "decision": done.decision,
        "scope": what.scope,
        "of": what.hash,
        "because": reason,
        "digest": done.digest,
        "changed": not done.already_signed,
    }
    before = " already" if done.already_signed else ""
    word = "approved" if approve else "denied"
    late = "" if approve or what.is_proposal else ", unless it was sent before"
    output.print_committed(
        invocation,
        value,
        lambda: [f"{what.id} is {word}{before}; {what.scope} sees it at its next tick{late}"],
    )


def _show_request(request: DecisionSubject, *, approve: bool) -> None:
    output.print_note("to be approved:" if approve else "to be denied:")
    for line in request.description:
        output.print_note(f"  {output.sanitize_line(line)}")
    if request.quoted:
        output.print_note(f"  {output.sanitize_line(request.scope)} wrote:")
    columns = output.get_terminal_width(err=True)
    for line in request.quoted:
        for row in wrap_line(output.sanitize_text(line), columns and columns - len(output.MARGIN)):
            output.print_line(output.MARGIN + row, err=True)  # no command in it is ours to complete
