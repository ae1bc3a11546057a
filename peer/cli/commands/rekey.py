"""`peer rekey`: ask for a new key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.membership.join import RekeyResult


@click.command(
    epilog=output.format_examples("peer rekey --as core", "peer rekey --as core --compromised")
)
@click.option("--compromised", is_flag=True, help="Somebody else may have the old key")
@common_options
def command(invocation: Invocation, compromised: bool) -> None:
    """Make a new key for a peer, and ask the stewards to admit it.

    The peer uses its old key until the first tick after that; nothing is lost or done twice. The
    old key is kept to decrypt what was encrypted for it.
    """
    from peer.membership.join import request_new_key

    done = request_new_key(invocation.open_context())
    how = "--compromised" if compromised else "--rekey"
    command = f"peer admit {done.name} {how} --fingerprint {done.fingerprint}"
    value = {
        "name": done.name,
        "former": done.old_fingerprint,
        "fingerprint": done.fingerprint,
        "again": done.already_requested,
        "admit": command,
    }
    output.print_committed(invocation, value, lambda: _format_rekey(done, command))


def _format_rekey(result: RekeyResult, command: str) -> Iterator[str]:
    asks = "still asks" if result.already_requested else "asks"
    yield f"{output.bold(result.name)} {asks} for a new key  {result.fingerprint}"
    yield f"  until that is admitted it uses the old one, {result.old_fingerprint}"
    yield f"next, a steward: {command}"
    yield f"then: peer tick --as {result.name}"
