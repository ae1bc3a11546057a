"""`peer steward verify ID`: verify that stewards signed a goal, a halt or an approval."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.commands.steward import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.stewards.verify import SignatureProof


@group.command(
    "verify",
    short_help="Prove that a steward signed a goal, a halt or an approval.",
    examples=["peer steward verify clean-stock", "peer steward verify k3vab2c7 --json"],
)
@click.argument("id")
def command(invocation: Invocation, id: str) -> None:
    """Verify that stewards signed a goal, a halt or an approval, and that it is in effect.

    ID identifies a goal, an order, a request or a message, as shown by other commands. Every
    signature is checked back to the pinned root, without the shared folder. Exits with 1 if no
    steward signed it, whatever its text claims, or if it was denied or has ended.
    """
    proof = invocation.open_peer().verify(id)
    output.print_result(invocation, proof, lambda: _format_proof(proof))
    if not proof.proven:
        raise click.exceptions.Exit(1)


def _format_proof(proof: SignatureProof) -> Iterator[str]:
    """Yield the verdict and the chain of signed documents."""
    summary = output.sanitize_line(proof.summary)
    yield (
        f"{output.style_success('signed by stewards')}: {summary}"
        if proof.proven
        else output.style_error(summary)
    )
    rows = [
        (link.document, signer["name"], signer["fingerprint"])
        for link in proof.chain
        for signer in link.signed_by
    ]
    if rows:
        yield from (
            f"  {line}" for line in output.format_table(("DOCUMENT", "SIGNED BY", "KEY"), rows)
        )
        yield output.dim(f"  this home trusts the first list of stewards (root 1): {proof.root}")
