"""`peer halt`: a steward stops a peer, a cluster or everybody."""

from __future__ import annotations

import shlex

import click

from peer.cli.arguments import because_option, parse_duration_ms, require_single_line
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import open_key_ring, open_signing_with_ring, passphrase_option
from peer.formatting import output
from soma_protocol.names import describe_scope


@click.command(
    epilog=output.format_examples(
        'peer halt --because "wrong data"', "peer halt core", "peer halt '*.eu' --for 2h"
    )
)
@click.argument("scope", required=False)
@because_option()
@click.option(
    "--for",
    "span",
    metavar="TIME",
    help="For how long, such as 90m or 12h  [default: until `peer resume`]",
)
@passphrase_option
@common_options
def command(
    invocation: Invocation,
    scope: str | None,
    because: str,
    span: str | None,
    passphrase_file: str | None,
) -> None:
    """Stop SCOPE (a peer, a cluster or a region) or, without it, the whole network.

    Halted peers still receive messages, but process and send nothing until `peer resume`. With
    --for, each peer goes on after that time, counted from the tick in which it saw the order.
    """
    from peer.stewards.halts import resolve_scope, sign_halt

    why = require_single_line(because, "the reason")
    ms = None if span is None else parse_duration_ms(span, "the pause")
    signing = open_signing_with_ring(
        invocation, open_key_ring(invocation, passphrase_file), allow_offline=True
    )
    named = resolve_scope(signing, scope)
    order = sign_halt(signing, named, why, ms)
    value = {
        "order": "halt" if ms is None else "pause",
        "scope": named,
        "because": why,
        "digest": order.digest,
    }
    whom = f"{describe_scope(named)} is"
    lift = f"peer resume {shlex.quote(scope)}" if scope else "peer resume"
    how = "halted" if ms is None else f"paused for {span}"
    lines = [
        f"{whom} {how}; peers obey at their next tick",
        "who has confirmed it: peer network show",
        f"to lift it: {lift}",
    ]
    if signing.is_offline:
        lines[:1] = [
            f"{whom} {how} for the peers of this machine",
            "the shared folder is away or damaged; their next tick there tells the others",
        ]
    output.print_committed(invocation, value, lambda: lines)
