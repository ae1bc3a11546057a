"""`peer approve`: list and decide approvals of every kind."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import click

from peer.agents.connections.approvals import list_moving_agents_with_calls
from peer.agents.connections.store import CALL
from peer.home.local_peer import LocalPeer
from peer.interfaces.cli.arguments import TextCommand, reason_option
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.parameters import parse_line
from peer.interfaces.views.approvals import describe_approvals
from peer.membership.stewards.decisions import sign_decision
from peer.service.tick.agents import tick_unattended_agents
from peer.trust.approvals.decisions import decide, find_approval
from peer.trust.approvals.kinds import format_id, suggest_decision
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

PREVIEW_LINES = 6


@click.command(
    "approve",
    cls=TextCommand,
    examples=[
        "peer approve",
        "peer approve k3vab2c7q7rmz2ab",
        'peer approve k3vab2c7q7rmz2ab --deny --reason "not before the review"',
    ],
)
@click.argument("id", required=False)
@click.option("--all", "include_all", is_flag=True, help="Also list decided and expired approvals")
@click.option("--always", is_flag=True, help="Approve for good, if that is offered")
@click.option("--deny", is_flag=True, help="Deny it, or revoke an earlier approval")
@reason_option("The reason for a denial")
@passphrase_option
def command(
    invocation: Invocation,
    id: str | None,
    include_all: bool,
    always: bool,
    deny: bool,
    reason: str,
    passphrase_file: str | None,
) -> None:
    """List the approvals that wait for a decision, or approve ID.

    A decision covers exactly the content that the list shows. If that changes, the approval gets a
    new ID.
    """
    peer = invocation.open_context()
    if id is not None:
        if reason and not deny:
            raise UsageError("--reason explains a denial; add --deny")
        if always and deny:
            raise UsageError("--always approves, and --deny denies; give only one of them")
        approval = find_approval(peer, id.lower())
        run_decision(invocation, peer, approval, not deny, reason, passphrase_file, always=always)
    elif deny or reason or always:
        raise UsageError("this option needs the ID of an approval; `peer approve` lists them")
    else:
        print_approvals(invocation, peer, include_all=include_all)


def print_approvals(invocation: Invocation, peer: LocalPeer, *, include_all: bool) -> None:
    """Print the open and invalid approvals, or all."""
    states = ("open", "invalid")
    approvals = [each for each in describe_approvals(peer) if include_all or each.state in states]

    def format_lines() -> Iterator[str]:
        if not approvals:
            yield "No pending approvals"
        for approval in approvals:
            # A steward is shown the whole text before signing.
            yield from format_approval(approval, is_preview=approval.decider == "steward")
            if approval.state == "open":
                yield f"    {suggest_decision(approval)}"
                if (scope := approval.details.get("lasting")) and not approval.obstacle:
                    command = f"peer approve {approval.id} --always"
                    yield f"    to approve {output.sanitize_line(scope)}, run `{command}`"

    output.print_result(invocation, approvals, format_lines)
    for name in list_moving_agents_with_calls(peer):
        output.print_warning(
            f"the waiting calls of {name} are not listed, because its move is unfinished; "
            f"to finish it, run `peer member admit {name}`, then `peer tick --all`"
        )


def format_approval(approval: Approval, *, is_preview: bool = False) -> Iterator[str]:
    """Yield an approval with its content, of which `is_preview` keeps only the first lines."""
    state = output.bold(approval.state) if approval.state == "open" else approval.state
    yield f"{output.bold(format_id(approval))}  {state}  {output.sanitize_line(approval.summary)}"
    if approval.text:
        full_text = f"peer message show {(approval.message_id or approval.id)[:8]}"
        yield from format_quoted_text(
            approval.text, PREVIEW_LINES if is_preview else None, full_text
        )
    reason = approval.reason and f"reason: {approval.reason}"
    scope = approval.is_lasting and approval.state == "approved" and approval.details.get("lasting")
    lasting = scope and f"approved for good: {scope}; `peer approve {approval.id} --deny` ends that"
    for note in filter(None, (reason, lasting, approval.signed, *approval.notes)):
        yield output.dim(f"    {output.sanitize_line(note)}")


def run_decision(
    invocation: Invocation,
    peer: LocalPeer,
    approval: Approval,
    approve: bool,
    reason: str = "",
    passphrase_file: str | None = None,
    *,
    always: bool = False,
) -> None:
    """Decide an approval and print the outcome. A steward is shown it first, and signs.

    Args:
        invocation: Selects the steward and the output format.
        peer: The peer that has the approval.
        approval: The result of `find_approval`.
        approve: True to approve, False to deny.
        reason: The explanation of a denial.
        passphrase_file: A file with the passphrase of the steward's key.
        always: Approve for good.

    Raises:
        HumanNeededError: The approval needs a steward, and `peer` is not a steward's mailbox.
    """
    reason = parse_line(reason, "the reason")
    if approval.decider == "user" or always:
        decided = decide(peer, approval, approve=approve, reason=reason, always=always)
        output.print_committed(invocation, decided, lambda: format_approval(decided))
        if approval.kind == CALL:
            with suppress(SomaError):  # Otherwise the call waits for the next scheduled tick.
                tick_unattended_agents(peer)
        return
    if not get_authorization(peer).is_mailbox:
        raise HumanNeededError(suggest_decision(approval))
    signing = open_signing(invocation, passphrase_file)
    output.print_note("to be approved:" if approve else "to be denied:")
    for line in format_approval(approval):
        output.print_line(line, err=True)  # Unlike `print_note`, this leaves quoted commands alone.
    output.print_note(f"    valid once, for exactly this content: hash {approval.digest}")
    is_new = sign_decision(signing, peer, approval, approve=approve, reason=reason)
    state = "approved" if approve else "denied"
    line = f"{approval.id} is {state if is_new else f'already {state}'}; "
    line += f"{approval.sender} sees the decision at its next tick"
    if not (approve or approval.obstacle):
        line += ", unless the item has already been sent"
    document = approval.to_json() | {"state": state, "reason": reason, "changed": is_new}
    output.print_committed(invocation, document, lambda: [line])
