"""`peer steward deny ID`: deny one request or proposal as a steward."""

from __future__ import annotations

from peer.cli.arguments import id_argument, reason_option, require_single_line
from peer.cli.commands.steward import group
from peer.cli.decisions import decide_request
from peer.cli.invocation import Invocation
from peer.cli.signing import passphrase_option


@group.command("deny", examples=['peer steward deny k3vab2c7 --reason "not before the review"'])
@id_argument
@reason_option()
@passphrase_option
def command(invocation: Invocation, id: str, reason: str, passphrase_file: str | None) -> None:
    """Deny a request, or veto a proposal.

    ID comes from `peer steward approvals` or `peer charter vote list`.
    The peer is given the reason and does not send the item. This also works for an item that was
    approved but has not been sent yet.
    """
    decide_request(
        invocation,
        id,
        passphrase_file,
        approve=False,
        reason=require_single_line(reason, "the reason"),
    )
