"""`peer resume`: a steward lifts halts."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import open_signing, passphrase_option
from peer.formatting import output


@click.command(epilog=output.format_examples("peer resume", "peer resume core"))
@click.argument("scope", required=False)
@passphrase_option
@common_options
def command(invocation: Invocation, scope: str | None, passphrase_file: str | None) -> None:
    """Lift all halts within SCOPE; without it, all halts there are."""
    from peer.stewards.halts import resolve_scope, sign_resume

    signing = open_signing(invocation, passphrase_file)
    named = resolve_scope(signing, scope)
    orders = sign_resume(signing, named)
    lifted = sum(len(getattr(order.body, "lifts", ())) for order in orders)
    digests = [order.digest for order in orders]
    value = {"order": "resume", "scope": named, "lifted": lifted, "digests": digests}
    said = f"{output.format_count(lifted, 'halt')} lifted; peers go on at their next tick"
    output.print_committed(invocation, value, lambda: [said])
