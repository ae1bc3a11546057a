"""`peer resume`: lift halts as a steward."""

from __future__ import annotations

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count
from peer.trust.stewards.halts import covers_linked_clusters, resolve_scope, sign_resume


@click.command(cls=PeerCommand, examples=["peer resume", "peer resume core"])
@click.argument("scope", required=False)
@passphrase_option
def command(invocation: Invocation, scope: str | None, passphrase_file: str | None) -> None:
    """Lift all halts within SCOPE, or all halts in the network if it is omitted."""
    signing = open_signing(invocation, passphrase_file)
    resolved_scope = resolve_scope(signing, scope)
    orders = sign_resume(signing, resolved_scope)
    lifted = sum(len(getattr(order.body, "lifts", ())) for order in orders)
    digests = [order.hash for order in orders]
    value = {"order": "resume", "scope": resolved_scope, "lifted": lifted, "digests": digests}
    lines = [f"{format_count(lifted, 'halt')} lifted; peers resume at their next tick"]
    if covers_linked_clusters(signing, resolved_scope):
        lines = [f"{format_count(lifted, 'halt')} lifted; peers resume once the order reaches them"]
    output.print_committed(invocation, value, lambda: lines)
