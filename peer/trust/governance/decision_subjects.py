"""The things besides outgoing items on which stewards decide, which extensions supply."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.kernel.extension_points import ExtensionPoint

if TYPE_CHECKING:
    from peer.kernel.base.local_peer import LocalPeer
    from peer.kernel.storage.governance.approvals import ApprovalRecord


class DecisionSubjects:
    """One kind of subject. Approval requests are passed to the kind that their effect names.

    The methods that take a request are called inside a transaction.
    """

    def __init__(self, peer: LocalPeer) -> None:
        self.peer = peer

    def list_hashes(self) -> list[str]:
        """Return the hashes that a decision can name, besides those of approval requests."""
        return []

    def is_waiting(self, request: ApprovalRecord) -> bool:
        """Return whether the subject of a request still waits for a decision."""
        return False

    def release(self, request: ApprovalRecord) -> None:
        """Stop holding the subject of a request that is approved or obsolete."""

    def reject(self, request: ApprovalRecord, reason: str) -> None:
        """Fail the subject of a request that is denied, forbidden or expired."""


DECISION_SUBJECTS = ExtensionPoint[type[DecisionSubjects]]("decision_subjects")
