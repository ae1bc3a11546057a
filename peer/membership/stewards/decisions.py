"""Sign a steward's decision on an approval. `peer.trust.approvals.signed` applies it."""

from __future__ import annotations

from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.signing import SigningSession
from peer.trust.approvals.store import Approval
from peer.trust.governance.document_texts import decrypt_with_own_keys
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.governance.documents import DECISION, Decision, scope_contains

APPROVAL_TTL_DAYS = 7


def sign_decision(
    signing: SigningSession, peer: LocalPeer, approval: Approval, *, approve: bool, reason: str = ""
) -> bool:
    """Sign and publish an approval or a denial. An identical earlier one is only republished.

    Args:
        signing: The steward's session.
        peer: The steward's mailbox.
        approval: The result of `find_approval`.
        approve: True to approve, False to deny.
        reason: An explanation for the requester.

    Returns:
        Whether the decision is new.

    Raises:
        HumanNeededError: The caller is an agent.
        UsageError: The subject can only be denied.
        SomaError: The approval is invalid, was withdrawn, or was denied, which is final.
    """
    require_user(peer.caller, "decide an approval")
    if approve and approval.obstacle:
        raise UsageError(approval.obstacle)
    check_signable(approval)
    scope = approval.details.get("scope") or peer.full_address(approval.sender)
    verdicts = _list_verdicts(signing, approval.digest, scope)
    if approve and "deny" in verdicts:
        raise SomaError(
            "this approval was denied, and a denial is final; its author must ask again"
        )
    if ("approve" if approve else "deny") in verdicts:
        signing.restore_missing()
        return False
    now = signing.clock.wall_ms()
    document = signing.sign(
        Decision(
            network=signing.identity.network,
            decision="approve" if approve else "deny",
            scope=scope,
            subject=approval.digest,
            salt=canonical.encode_base32(signing.entropy.random_bytes(16)),
            at=now,
            until=now + APPROVAL_TTL_DAYS * DAY_MS if approve else None,
            reason=reason,
        )
    )
    with peer.home.transaction():
        peer.home.documents.save(document, now)
        if approval.message_id:
            peer.home.messages.mark_read([peer.home.messages.get(approval.message_id).row_id], now)
    decrypt_with_own_keys(peer)
    return True


def check_signable(approval: Approval) -> None:
    """Raise `SomaError` if an approval is invalid or has ended without a decision."""
    if approval.state in ("withdrawn", "forbidden", "invalid"):
        raise SomaError(
            f"this approval is {approval.state}, so a decision would have no effect; list the open "
            "ones with `peer approve`"
        )


def _list_verdicts(signing: SigningSession, digest: str, scope: str) -> set[str]:
    """Return the decisions that now apply to a digest. Those for other peers are ignored."""
    now = signing.clock.wall_ms()
    verdicts = set[str]()
    for document in signing.list_documents(DECISION):
        body = document.body
        assert isinstance(body, Decision)
        is_denial = body.decision == "deny" and scope_contains(body.scope, scope)
        is_current = body.scope == scope and (body.until is None or now < body.until)
        if body.subject == digest and (is_denial or is_current):
            verdicts.add(body.decision)
    return verdicts
