"""Taking back what was published: it leaves the shared folder, and every home that hears of it.

Rules: the erasure, and what this home forgets, are one transaction; then pages in the shared folder
are replaced by the same ones without the item. What cannot be reached now the next ticks replace,
because its size differs. Nothing can make somebody unread what it has read, or copied.
"""

from __future__ import annotations

from typing import Literal

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery import upload
from peer.delivery.send import repair_feed
from peer.mail.send import send_items
from peer.storage.messages import StoredMessage
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.messages import Certificate, Erasure, Vote
from soma_protocol.page import ALL
from soma_protocol.records import record


@record
class Erased:
    """What `erase` did; `by` is the item that says so, None where it was erased before."""

    id: str
    by: str | None
    state: Literal["queued", "delivered"]

    def as_json(self) -> dict[str, str | None]:
        """What the command line prints of it with `--json`."""
        return {"id": self.id, "by": self.by, "state": "erased", "share": self.state}


def erase_item(peer: Context, prefix: str) -> Erased:
    """Take back the published item whose id begins with `prefix`.

    NotFoundError for an unknown one, UsageError for what cannot be taken back, and as `send`.
    """
    message = peer.home.messages.get(prefix)
    _check_erasable(message)
    digest = peer.home.erasures.get_item_hash(message.id)
    if digest is None:
        return Erased(message.id, None, "delivered")

    def along() -> None:
        peer.home.erasures.erase(peer.address, [digest], peer.home.state.age_days, is_local=True)

    body = Erasure(items=(digest,))
    sent = send_items(
        peer, [ALL], [body], re=message.id, thread=message.thread, in_transaction=along
    )
    state: Literal["queued", "delivered"] = "queued" if sent.state == "queued" else "delivered"
    _delete_attachments(peer, message.id)
    peer.home.erasures.purge_if_needed()
    try:
        repair_feed(peer, TickReport(peer.name))
        upload.reconcile_attachments(peer, TickReport(peer.name))
    except ShareError:
        state = "queued"
    return Erased(message.id, sent.ids[0], state)


def _delete_attachments(peer: Context, item_id: str) -> None:
    """Its attachments leave this home, where nothing else needs them."""
    with peer.home.transaction(durable=False):  # whoever sends one meanwhile looks for it in its
        for name in (
            peer.home.attachments.list_for_item(item_id) - peer.home.attachments.list_needed()
        ):
            peer.blobs.delete(name)


def _check_erasable(message: StoredMessage) -> None:
    short = message.id[:8]
    if message.state in ("asked", "dropped"):
        raise UsageError(
            f"{short} was never published; where it still waits for a steward's yes"
            f" `peer outbox cancel {short}` takes it back"
        )
    if not message.is_local:
        raise UsageError(
            f"{short} is not yours; only its author can take it back. You can contradict it:"
            f" `peer knowledge dispute {short} --because TEXT`"
        )
    if message.audience != ALL:
        raise UsageError(
            f"{short} is a message, which cannot be taken back once it is on its way; while it"
            f" waits `peer outbox cancel {short}` does"
        )
    if message.kind in (Vote.kind, Certificate.kind):
        raise UsageError(f"{short} is a vote, and votes stand; the others have counted it")
    if message.kind == Erasure.kind:
        raise UsageError(f"{short} itself takes something back; publish that again instead")
