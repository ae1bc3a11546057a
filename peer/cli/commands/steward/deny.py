"""`peer deny ID`: deny one request or proposal as a steward."""

from __future__ import annotations

from peer.cli.arguments import because_option, id_argument, require_single_line
from peer.cli.commands.steward import group
from peer.cli.decisions import decide_request
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import passphrase_option
from peer.formatting import output


@group.command(
    "deny", epilog=output.format_examples('peer deny k3vab2c7 --because "not before the review"')
)
@id_argument
@because_option()
@passphrase_option
@common_options
def command(invocation: Invocation, id: str, because: str, passphrase_file: str | None) -> None:
    """Deny the request ID from `peer approvals`, or veto a proposal from `peer vote list`.

    The peer is given the reason and does not send the item. This also works for an item that was
    approved but has not been sent yet.
    """
    decide_request(
        invocation,
        id,
        passphrase_file,
        approve=False,
        reason=require_single_line(because, "the reason"),
    )
