"""Cancel a message that has not been sent yet, or dismiss one that has expired.

Only the author can cancel a message, and only before it is in a page or after it has expired: a
page is signed and may already have been read. The content is deleted. The id is retained like any
other, so that `peer message trace` can tell a cancelled message from a mistyped id.
"""

from __future__ import annotations

from typing import Literal

from peer.home.item_kinds import find_refusal
from peer.home.storage import Home
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import JsonModel, Row
from peer.trust.approvals.store import ApprovalStore
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record


@record
class Cancelled(JsonModel):
    """The result of cancelling a message: its id and its previous state."""

    id: str
    previous_state: Literal["queued", "expired"]

    def to_json(self) -> Row:
        """Return the object that `--json` prints."""
        return JsonModel.to_json(self) | {"state": "cancelled"}


def cancel_message(home: Home, prefix: str, now_ms: int) -> Cancelled:
    """Cancel a queued message or dismiss an expired one.

    Args:
        home: The author's home.
        prefix: The start of the message id.
        now_ms: The current wall-clock time.

    Raises:
        NotFoundError: No message has that prefix.
        UsageError: The message belongs to an extension or was written by another peer.
        SomaError: The message has already been signed and sent.
    """
    with home.transaction():
        message = home.messages.get(prefix)
        short_id = message.id[:8]
        if refusal := find_refusal("cancel", message.kind):
            raise UsageError(f"{short_id} {refusal}")
        if message.is_internal:
            raise SomaError(f"cannot cancel {short_id}: it is already in this peer's inbox")
        if not message.is_local:
            raise UsageError(f"{short_id} is not your message; only its author can cancel it")
        if not home.retention.cancel_item(message.id, now_ms):
            raise SomaError(f"cannot cancel {short_id}: it {_explain_too_late(message, short_id)}")
        expired = message.state == "expired"
        if message.state == "held":
            home[ApprovalStore].close(message.id, "withdrawn")
        if expired and not home.expiry.count_expired(message.audience):
            home.problems.resolve("expired_messages", now_ms, message.audience)
    return Cancelled(message.id, "expired" if expired else "queued")


def _explain_too_late(message: StoredMessage, short_id: str) -> str:
    """Explain why a message in a signed page cannot be cancelled, and suggest an alternative."""
    if message.acknowledged_at is not None or message.processed_at is not None:
        status = "was already received"
    else:
        status = "was already signed and sent"
    return f"{status}; send a correction with `--reply-to {short_id}`"
