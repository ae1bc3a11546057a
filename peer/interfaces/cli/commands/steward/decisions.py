"""`peer steward approve` and `deny`: sign a steward's decision on a request."""

from __future__ import annotations

from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.arguments import id_argument, reason_option
from peer.interfaces.cli.commands.steward import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.interfaces.parameters import parse_line
from peer.kernel.platform.shell import quote_argument
from peer.trust.governance.decision_subjects import DecisionSubject
from peer.trust.stewards.decisions import find_decision_subject, sign_decision
from soma_protocol.errors import NotFoundError


@group.command(
    "approve",
    short_help="As a steward, approve one request.",
    examples=["peer steward approve k3vab2c7", "peer steward approve k3va --passphrase-file F"],
)
@id_argument
@passphrase_option
def approve_request(invocation: Invocation, id: str, passphrase_file: str | None) -> None:
    """Approve the request ID from `peer steward approvals`; requires a steward's key and mailbox.

    The request is shown first. The approval covers exactly that text, sender and recipients, for 7
    days. The peer sends the item at its next tick.
    """
    _decide_request(invocation, id, passphrase_file, approve=True, reason="")


@group.command("deny", examples=['peer steward deny k3vab2c7 --reason "not before the review"'])
@id_argument
@reason_option()
@passphrase_option
def deny_request(invocation: Invocation, id: str, reason: str, passphrase_file: str | None) -> None:
    """Deny a request, or veto an item.

    The ID of a request comes from `peer steward approvals`.
    The peer is given the reason and does not send the item. This also works for an item that was
    approved but has not been sent yet.
    """
    reason = parse_line(reason, "the reason")
    _decide_request(invocation, id, passphrase_file, approve=False, reason=reason)


def _decide_request(
    invocation: Invocation, id: str, passphrase_file: str | None, *, approve: bool, reason: str
) -> None:
    """Show an approval request or an item, then sign and publish the steward's decision.

    Args:
        invocation: Selects the steward and the output format.
        id: The ID of the request or item, or a prefix of it.
        passphrase_file: A file with the passphrase of the steward's key.
        approve: True to approve, False to deny.
        reason: The explanation that is sent with a denial.

    Raises:
        NotFoundError: The steward has no mailbox in this home, or the ID is unknown.
    """
    signing = open_signing(invocation, passphrase_file)
    mailbox_identity = invocation.steward_mailbox()
    if mailbox_identity is None:
        steward = signing.identity.name
        join_command = f"peer join {quote_argument(signing.identity.share)} --name {steward}"
        raise NotFoundError(
            f"steward {steward} has no peer (mailbox) in this home to receive requests; run "
            f"`{join_command}`, then `peer member admit {steward} --steward`"
        )
    mailbox = Peer(*mailbox_identity, exit_on_hang=True).local
    subject = find_decision_subject(mailbox, id)
    _show_request(subject, approve=approve)
    decision = sign_decision(signing, mailbox, subject, approve=approve, reason=reason)
    value = {
        "id": subject.id,
        "decision": decision.decision,
        "scope": subject.scope,
        "subject": subject.hash,
        "reason": reason,
        "digest": decision.hash,
        "changed": not decision.already_signed,
    }
    already = " already" if decision.already_signed else ""
    verb = "approved" if approve else "denied"
    caveat = "" if approve or subject.approval_error else ", unless the item has already been sent"
    output.print_committed(
        invocation,
        value,
        lambda: [
            (
                f"{subject.id} is{already} {verb}; {subject.scope} sees the decision at its next "
                f"tick{caveat}"
            )
        ],
    )


def _show_request(request: DecisionSubject, *, approve: bool) -> None:
    """Print the subject of the decision on stderr, quoting the requester's text."""
    output.print_note("to be approved:" if approve else "to be denied:")
    for line in request.description:
        output.print_note(f"  {output.sanitize_line(line)}")
    if request.quoted:
        output.print_note(f"  {output.sanitize_line(request.scope)} wrote:")
    columns = output.get_terminal_width(err=True)
    for line in request.quoted:
        for row in wrap_line(output.sanitize_text(line), columns and columns - len(output.MARGIN)):
            # Unlike `print_note`, this leaves commands in the quoted text unchanged.
            output.print_line(output.MARGIN + row, err=True)
