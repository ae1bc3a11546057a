"""`peer steward approvals`, `approve` and `deny`: the forms of `peer approve` for a steward."""

from __future__ import annotations

import click

from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.arguments import reason_option
from peer.interfaces.cli.commands.approve import print_approvals, run_decision
from peer.interfaces.cli.commands.steward import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import passphrase_option
from peer.interfaces.parameters import parse_id
from peer.platform.shell import quote_argument
from peer.trust.approvals.decisions import find_approval
from soma_protocol.errors import NotFoundError


@group.command(
    "approvals",
    short_help="List the approvals that wait for a decision.",
    callers=("agent",),
    examples=["peer steward approvals", "peer steward approvals --all"],
)
@click.option("--all", "include_all", is_flag=True, help="Include decided and expired approvals")
def list_approvals(invocation: Invocation, include_all: bool) -> None:
    """List the approvals that wait for a decision, as `peer approve` does.

    A steward sees those received by the last tick of their own peer. Any other peer sees its
    own approvals.
    """
    print_approvals(invocation, invocation.open_context(), include_all=include_all)


@group.command(
    "approve",
    short_help="As a steward, approve one item.",
    examples=["peer steward approve k3vab2c7", "peer steward approve k3va --passphrase-file F"],
)
@click.argument("id", type=parse_id)
@passphrase_option
def approve_item(invocation: Invocation, id: str, passphrase_file: str | None) -> None:
    """Run `peer approve ID` as the steward's peer, whichever peer is the default.

    Its content is shown first. The approval covers exactly that text, sender and recipients, for 7
    days. The peer sends the item at its next tick.
    """
    mailbox = _open_mailbox(invocation)
    run_decision(invocation, mailbox, find_approval(mailbox, id), True, "", passphrase_file)


@group.command("deny", examples=['peer steward deny k3vab2c7 --reason "not before the review"'])
@click.argument("id", type=parse_id)
@reason_option("The reason, visible to all members")
@passphrase_option
def deny_item(invocation: Invocation, id: str, reason: str, passphrase_file: str | None) -> None:
    """Deny an approval, or veto an item.

    This runs `peer approve ID --deny` as the steward's peer. The peer is given the reason and
    does not send the item, even if it was approved, unless it has already been sent.
    """
    mailbox = _open_mailbox(invocation)
    run_decision(invocation, mailbox, find_approval(mailbox, id), False, reason, passphrase_file)


def _open_mailbox(invocation: Invocation) -> LocalPeer:
    if (identity := invocation.steward_mailbox()) is None:
        steward = invocation.steward()[1]
        join_command = f"peer join {quote_argument(steward.share)} --name {steward.name}"
        raise NotFoundError(
            f"steward {steward.name} has no peer in this home to receive approvals; run "
            f"`{join_command}`, then `peer member admit {steward.name} --steward`"
        )
    return Peer(*identity, exit_on_hang=True).local
