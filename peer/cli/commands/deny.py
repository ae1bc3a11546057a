"""`peer deny ID`: a steward says no."""

from __future__ import annotations

import click

from peer.cli import output
from peer.cli.commands.approve import decide_request
from peer.cli.options import common_options
from peer.cli.signing import passphrase_option
from peer.cli.typed import because_option
from peer.cli.typed import id_argument
from peer.cli.typed import require_single_line
from peer.cli.where import Invocation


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
