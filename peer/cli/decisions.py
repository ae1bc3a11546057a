"""Sign a steward's decision on a request, for `peer steward approve` and `peer steward deny`."""

from __future__ import annotations

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.cli.signing import open_signing
from peer.formatting import output
from peer.formatting.terminal import wrap_line
from peer.platform.shell import quote_argument
from peer.stewards.decisions import DecisionSubject, find_decision_subject, sign_decision
from soma_protocol.errors import NotFoundError


def decide_request(
    invocation: Invocation, id: str, passphrase_file: str | None, *, approve: bool, reason: str
) -> None:
    """Show an approval request or a proposal, then sign and publish the steward's decision.

    Args:
        invocation: Selects the steward and the output format.
        id: The ID of the request or proposal, or a prefix of it.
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
    mailbox = Peer(*mailbox_identity, exit_on_hang=True).context
    subject = find_decision_subject(mailbox, id)
    _show_request(subject, approve=approve)
    decision = sign_decision(signing, mailbox, subject, approve=approve, reason=reason)
    value = {
        "id": subject.id,
        "decision": decision.decision,
        "scope": subject.scope,
        "subject": subject.hash,
        "reason": reason,
        "digest": decision.digest,
        "changed": not decision.already_signed,
    }
    already = " already" if decision.already_signed else ""
    verb = "approved" if approve else "denied"
    caveat = "" if approve or subject.is_proposal else ", unless the item has already been sent"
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
