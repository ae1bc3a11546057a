"""`peer steward approve ID`: approve one request as a steward."""

from __future__ import annotations

from peer.cli.arguments import id_argument
from peer.cli.commands.steward import group
from peer.cli.decisions import decide_request
from peer.cli.invocation import Invocation
from peer.cli.signing import passphrase_option


@group.command(
    "approve",
    short_help="As a steward, approve one request.",
    examples=["peer steward approve k3vab2c7", "peer steward approve k3va --passphrase-file F"],
)
@id_argument
@passphrase_option
def command(invocation: Invocation, id: str, passphrase_file: str | None) -> None:
    """Approve the request ID from `peer steward approvals`; requires a steward's key and mailbox.

    The request is shown first. The approval covers exactly that text, sender and recipients, for 7
    days. The peer sends the item at its next tick.
    """
    decide_request(invocation, id, passphrase_file, approve=True, reason="")
