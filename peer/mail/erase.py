"""Erase a published item from the shared folder and from every home that sees the erasure.

The erasure item and the local deletion are committed in one transaction. The pages in the shared
folder are then replaced by copies without the item. If the folder is unavailable, a later tick
notices the different size and replaces them. Copies that readers have already made cannot be
recalled.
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
    """The result of erasing a published item.

    Attributes:
        id: The id of the erased item.
        by: The id of the erasure item, or None if it had already been erased.
        state: `delivered` if the shared folder was updated, or `queued` if a later tick will do it.
    """

    id: str
    by: str | None
    state: Literal["queued", "delivered"]

    def to_json(self) -> dict[str, str | None]:
        """Return the object that `--json` prints."""
        return {"id": self.id, "by": self.by, "state": "erased", "share": self.state}


def erase_item(peer: Context, prefix: str) -> Erased:
    """Erase an item that the local peer published, and tell all peers to delete it.

    Args:
        peer: The author.
        prefix: The start of the item's id.

    Raises:
        NotFoundError: No item has that prefix.
        UsageError: The item cannot be erased. Errors of `send_items` also propagate.
    """
    message = peer.home.messages.get(prefix)
    _check_erasable(message)
    digest = peer.home.erasures.get_item_hash(message.id)
    if digest is None:
        return Erased(message.id, None, "delivered")

    def erase_locally() -> None:
        peer.home.erasures.erase(peer.address, [digest], peer.home.state.age_days, is_local=True)

    body = Erasure(items=(digest,))
    sent = send_items(
        peer, [ALL], [body], re=message.id, thread=message.thread, in_transaction=erase_locally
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
    """Delete an item's attachments from the home, unless another item needs them."""
    # The transaction excludes a concurrent send, which checks for its blobs inside its own.
    with peer.home.transaction(durable=False):
        for digest in (
            peer.home.attachments.list_for_item(item_id) - peer.home.attachments.list_needed()
        ):
            peer.blobs.delete(digest)


def _check_erasable(message: StoredMessage) -> None:
    short_id = message.id[:8]
    if message.state in ("asked", "dropped"):
        raise UsageError(
            f"{short_id} was never published; if it is awaiting approval, cancel it with `peer "
            f"outbox cancel {short_id}`"
        )
    if not message.is_local:
        raise UsageError(
            f"{short_id} is not your item, and only its author can erase it; dispute it with "
            f"`peer knowledge dispute {short_id} --because TEXT`"
        )
    if message.audience != ALL:
        raise UsageError(
            f"{short_id} is a direct message and cannot be erased; if it is still queued, cancel "
            f"it with `peer outbox cancel {short_id}`"
        )
    if message.kind in (Vote.kind, Certificate.kind):
        raise UsageError(
            f"{short_id} is a vote and cannot be erased, because other peers have counted it"
        )
    if message.kind == Erasure.kind:
        raise UsageError(
            f"{short_id} is an erasure and cannot be undone; publish the erased content again "
            "instead"
        )
