"""The things besides outgoing items on which stewards decide, which extensions supply."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.kernel.extension_points import ExtensionPoint
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.kernel.base.local_peer import LocalPeer
    from peer.kernel.storage.governance.approvals import ApprovalRecord


@record
class DecisionSubject:
    """An approval request, or an extension's item that a steward can veto.

    Attributes:
        id: The id of the item.
        hash: The hash that the decision must name.
        scope: The peer or cluster that the decision applies to.
        description: A locally generated summary.
        quoted: The requester's own text, which is untrusted.
        message_row_id: The database row of the message that carried the request, if any.
        approval_error: The reason why a steward can only deny it, or "" if it can be approved.
        is_withdrawn: Whether the request no longer awaits a decision, although it has none.
    """

    id: str
    hash: str
    scope: str
    description: tuple[str, ...]
    quoted: tuple[str, ...]
    message_row_id: int | None = None
    approval_error: str = ""
    is_withdrawn: bool = False


class DecisionSubjects:
    """One kind of subject. Approval requests are passed to the kind that their effect names.

    The methods that take a request are called inside a transaction.

    Attributes:
        noun: The name of the subjects that `find` returns, or "" if it returns none.
    """

    noun = ""

    def __init__(self, peer: LocalPeer) -> None:
        self.peer = peer

    def list_hashes(self) -> list[str]:
        """Return the hashes that a decision can name, besides those of approval requests."""
        return []

    def find(self, prefix: str) -> DecisionSubject | None:
        """Return the subject with an id prefix, if a steward can decide on it without a request."""
        return None

    def is_waiting(self, request: ApprovalRecord) -> bool:
        """Return whether the subject of a request still waits for a decision."""
        return False

    def release(self, request: ApprovalRecord) -> None:
        """Stop holding the subject of a request that is approved or obsolete."""

    def reject(self, request: ApprovalRecord, reason: str) -> None:
        """Fail the subject of a request that is denied, forbidden or expired."""


DECISION_SUBJECTS = ExtensionPoint[type[DecisionSubjects]]("decision_subjects")
