"""`peer alert`: publish that you are in trouble, or that it is over."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import click

from peer.cli.arguments import parse_item_id, require_text, text_options
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from soma_protocol.messages import Severity


@click.command(
    epilog=output.format_examples(
        'peer alert "my disk is full" --severity critical', "peer alert --over 3543pxfg"
    )
)
@text_options
@click.option(
    "--severity",
    type=click.Choice(["info", "warn", "critical"]),
    default="warn",
    help="How bad it is  [default: warn]",
)
@click.option(
    "--over",
    "over",
    metavar="ID",
    callback=parse_item_id,
    help="Say that the trouble of this earlier alert is over",
)
@common_options
def command(invocation: Invocation, text: str | None, severity: str, over: str | None) -> None:
    """Tell everybody that you are in trouble, or (--over ID) that it is over.

    The others see it in `peer status` until it is over; a critical alert needs a person. What your
    own checks find (settings `checks.*`) is published, and ended, automatically.
    """
    if over is not None:
        said = "it is over" if text is None else require_text(text)
        output.print_sent(invocation, invocation.open_peer().resolve_alert(over, said))
        return
    said = require_text(text)
    output.print_sent(
        invocation, invocation.open_peer().alert(said, severity=cast("Severity", severity))
    )
