"""`peer message alert`: publish or resolve an alert."""

from __future__ import annotations

from typing import cast

import click

from peer.interfaces.cli.arguments import parse_item_id, require_text, text_options
from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from soma_protocol.messages import Severity


@group.command(
    "alert",
    short_help="Publish an alert about a problem, or resolve one.",
    examples=[
        'peer message alert "my disk is full" --severity critical',
        "peer message alert --resolve 3543pxfg",
    ],
)
@text_options
@click.option(
    "--severity",
    type=click.Choice(["info", "warn", "critical"]),
    default="warn",
    help="Severity of the problem  [default: warn]",
)
@click.option(
    "--resolve",
    "alert_id",
    metavar="ID",
    callback=parse_item_id,
    help="Mark this earlier alert as resolved",
)
@allow_secret_option
def command(invocation: Invocation, text: str | None, severity: str, alert_id: str | None) -> None:
    """Alert all peers to a problem, or mark an alert as resolved with --resolve ID.

    Other peers see the alert in `peer status` until it is resolved; a critical alert needs a human.
    Failed self-checks (settings `checks.*`) are published and resolved automatically.
    """
    if alert_id is not None:
        message = "resolved" if text is None else require_text(text)
        output.print_sent(invocation, invocation.open_peer().resolve_alert(alert_id, message))
        return
    message = require_text(text)
    output.print_sent(
        invocation, invocation.open_peer().alert(message, severity=cast("Severity", severity))
    )
