"""`peer halt`: stop a peer, a cluster or the whole network as a steward."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import click

from peer.interfaces.cli.arguments import reason_option
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.signing import open_key_ring, open_signing_with_ring, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_line
from peer.kernel.base.validation import parse_duration_ms
from peer.kernel.platform.shell import quote_argument
from peer.kernel.storage.paths import Identity
from peer.trust.stewards.halts import covers_linked_clusters, resolve_scope, sign_halt
from soma_protocol.errors import NotFoundError
from soma_protocol.names import describe_scope


@click.command(
    cls=PeerCommand,
    examples=['peer halt --reason "wrong data"', "peer halt core", "peer halt '*.eu' --for 2h"],
)
@click.argument("scope", required=False)
@reason_option()
@click.option(
    "--for",
    "duration",
    metavar="TIME",
    help="Length of the halt, such as 90m or 12h  [default: until `peer resume`]",
)
@passphrase_option
def command(
    invocation: Invocation,
    scope: str | None,
    reason: str,
    duration: str | None,
    passphrase_file: str | None,
    list_clusters: Callable[[str, Identity], Iterable[str]] = lambda home, steward: (),
    confirmation_command: str = "",
) -> None:
    """Halt SCOPE (a peer, a cluster or a region), or the whole network if it is omitted.

    Halted peers still receive messages, but process and send nothing until `peer resume`. With
    --for, each peer resumes that long after the tick in which it saw the order.
    """
    reason = parse_line(reason, "the reason")
    duration_ms = None if duration is None else parse_duration_ms(duration, "the pause")
    try:
        ring = open_key_ring(invocation, passphrase_file)
    except NotFoundError as error:
        raise NotFoundError(
            f"{error}. To stop this machine's agents without a key, run `peer agent pause --all`"
        ) from error
    signing = open_signing_with_ring(invocation, ring, allow_offline=True)
    resolved_scope = resolve_scope(signing, scope, list_clusters(invocation.home, signing.identity))
    order = sign_halt(signing, resolved_scope, reason, duration_ms)
    value = {
        "order": "halt" if duration_ms is None else "pause",
        "scope": resolved_scope,
        "reason": reason,
        "digest": order.hash,
    }
    subject = f"{describe_scope(resolved_scope)} is"
    resume_command = f"peer resume {quote_argument(scope)}" if scope else "peer resume"
    state = "halted" if duration_ms is None else f"paused for {duration}"
    lines = [
        f"{subject} {state}; peers apply the order at their next tick",
        "to see which peers have confirmed the halt: peer network show",
        f"to lift it: {resume_command}",
    ]
    if not signing.is_offline and covers_linked_clusters(signing, resolved_scope):
        lines[:2] = [
            f"{subject} {state} as soon as the bridges deliver the order",
            "clusters with another root keep running; only their stewards can halt them",
        ]
        if confirmation_command:
            lines.insert(2, f"to see which clusters have confirmed it: {confirmation_command}")
    if signing.is_offline:
        lines[:1] = [
            f"{subject} {state} for the peers of this machine",
            (
                "the shared folder is unavailable or damaged; local peers publish the halt once it "
                "is back"
            ),
        ]
    output.print_committed(invocation, value, lambda: lines)
