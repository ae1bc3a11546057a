"""`peer member rekey`: request a new key."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.trust.membership.join import RekeyResult, request_new_key


@group.command(
    "rekey", examples=["peer member rekey --as core", "peer member rekey --as core --compromised"]
)
@click.option("--compromised", is_flag=True, help="The old key may be compromised")
def command(invocation: Invocation, compromised: bool) -> None:
    """Create a new key for a peer and ask the stewards to admit it.

    The peer uses its old key until the first tick after the admission; nothing is lost or processed
    twice. The old key is kept to decrypt earlier messages.
    """
    result = request_new_key(invocation.open_context(), is_compromised=compromised)
    option = "--compromised" if compromised else "--rekey"
    admit_command = f"peer member admit {result.name} {option} --fingerprint {result.fingerprint}"
    value = {
        "name": result.name,
        "old_fingerprint": result.old_fingerprint,
        "fingerprint": result.fingerprint,
        "already_requested": result.already_requested,
        "admit_command": admit_command,
    }
    output.print_committed(invocation, value, lambda: _format_rekey(result, admit_command))


def _format_rekey(result: RekeyResult, command: str) -> Iterator[str]:
    """Yield the new fingerprint and the steps that complete the key change."""
    verb = "already requested" if result.already_requested else "requested"
    yield f"{output.bold(result.name)} {verb} a new key  {result.fingerprint}"
    yield f"  until the new key is admitted, the peer uses the old key {result.old_fingerprint}"
    yield f"next, a steward runs: {command}"
    yield f"then: peer tick --as {result.name}"
