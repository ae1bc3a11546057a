"""`peer deny ID`: a steward says no."""

from __future__ import annotations

import click

from peer.cli.arguments import because_option, id_argument, require_single_line
from peer.cli.commands.approve import decide_request
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import passphrase_option
from peer.formatting import output


@click.command(
    epilog=output.format_examples('peer deny k3vab2c7 --because "not before the review"')
)
@id_argument
@because_option()
@passphrase_option
@common_options
def command(invocation: Invocation, id: str, because: str, passphrase_file: str | None) -> None:
    """Deny the request ID of `peer approvals`, or a proposal of `peer vote list`.

    The peer is told why, and does not send it. That also works for something that was approved and
    has not been sent yet.
    """
    decide_request(
        invocation,
        id,
        passphrase_file,
        approve=False,
        reason=require_single_line(because, "the reason"),
    )
