"""`peer verify ID`: whether a steward signed it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.stewards.verify import SignatureProof


@click.command(
    epilog=output.format_examples("peer verify clean-stock", "peer verify k3vab2c7 --json")
)
@click.argument("id")
@common_options
def command(invocation: Invocation, id: str) -> None:
    """Prove that stewards signed a goal, a halt or an approval, and that it is in force.

    ID is that of a goal, an order, a request or a message, as other commands show it. This home
    checks every signature from its root on, and needs no shared folder. It exits with 1 if no
    steward signed it, whatever its text claims, if it was denied, or if it is over.
    """
    found = invocation.open_peer().verify(id)
    output.print_result(invocation, found, lambda: _format_proof(found))
    if not found.proven:
        raise click.exceptions.Exit(1)


def _format_proof(proof: SignatureProof) -> Iterator[str]:
    says = output.sanitize_line(proof.says)
    yield (
        f"{output.style_success('signed by stewards')}: {says}"
        if proof.proven
        else output.style_error(says)
    )
    rows = [
        (one.document, by["name"], by["fingerprint"]) for one in proof.chain for by in one.signed_by
    ]
    if rows:
        yield from (
            f"  {line}" for line in output.format_table(("DOCUMENT", "SIGNED BY", "KEY"), rows)
        )
        yield output.dim(f"  root 1 is {proof.root}, which this home has pinned")
