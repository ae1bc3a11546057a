"""Taking back a message that nobody has seen, and putting away one that expired.

Rules: only its author can, and only while it is in no page, or is offered no more: a page is signed
and may have been read. What it said is forgotten; that there was one is known for as long as other
items are, so that `peer trace` can tell a message that was taken back from a mistyped id.
"""

from __future__ import annotations

from typing import Literal

from peer.core.text import JsonModel, Row
from peer.mail.mailbox import ALL
from peer.storage import Home
from peer.storage.messages import StoredMessage
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import TaskOffer
from soma_protocol.records import record


@record
class Cancelled(JsonModel):
    """What `cancel` did: a `queued` message was taken back, or an `expired` one put away."""

    id: str
    was: Literal["queued", "expired"]

    def to_json(self) -> Row:
        """What the command line prints of it with `--json`."""
        return JsonModel.to_json(self) | {"state": "cancelled"}


def cancel_message(home: Home, prefix: str, now_ms: int) -> Cancelled:
    """Take back the message whose id begins with `prefix`.

    NotFoundError for an unknown one, UsageError for one of somebody else, SomaError where it is on
    its way already.
    """
    with home.transaction():
        message = home.messages.get(prefix)
        short = message.id[:8]
        if message.kind == TaskOffer.kind:
            raise UsageError(f"{short} asks to run a task; `peer task stop ID` ends that")
        if not message.is_local:
            raise UsageError(f"{short} is not yours; only its author can take it back")
        if not home.retention.cancel_item(message.id, now_ms):
            raise SomaError(f"{short} cannot be taken back, it {_explain_too_late(message, short)}")
        expired = message.state == "expired"
        if message.state == "asked":
            home.approvals.withdraw(message.id, now_ms)
        if expired and not home.expiry.count_expired(message.audience):
            home.notices.resolve(f"expired:{message.audience}", now_ms)
    return Cancelled(message.id, "expired" if expired else "queued")


def _explain_too_late(message: StoredMessage, short_id: str) -> str:
    """Why a message that is in a page stays there, and what its author can do instead."""
    if message.audience == ALL:
        return f"is published; `peer erase {short_id}` takes its content away again"
    if message.covered_at is not None or message.processed_at is not None:
        done = "was received"
    else:
        done = "is signed and on its way"
    return (
        f"{done}; write another one (`--reply-to {short_id}`), and next time say `--expires` where it"
        " need not come late"
    )
