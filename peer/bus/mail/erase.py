"""Erase a published item from the shared folder and from every home that sees the erasure.

The erasure item and the local deletion are committed in one transaction. The pages in the shared
folder are then replaced by copies without the item. If the folder is unavailable, a later tick
notices the different size and replaces them. Copies that readers have already made cannot be
recalled.
"""

from __future__ import annotations

from typing import Literal

from peer.bus.delivery import upload
from peer.bus.delivery.history import request_truncation, truncate_history
from peer.bus.delivery.send import repair_feed
from peer.bus.mail.send import check_may_send, send_items
from peer.home.item_kinds import find_refusal
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import is_git_url
from peer.home.tick_report import TickReport
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.messages import Erasure
from soma_protocol.page import ALL
from soma_protocol.records import record
from soma_registry.batch import get_batching


@record
class Erased:
    """The result of erasing a published item.

    Attributes:
        id: The id of the erased item.
        erasure_id: The id of the erasure item, or None if it had already been erased.
        state: `delivered` if the shared folder was updated, or `queued` if a later tick will do it.
        history: On a git remote, `truncated` if the ref no longer leads to the item, or `kept` if
            the host refused that. Otherwise, and while the erasure is queued, None.
    """

    id: str
    erasure_id: str | None
    state: Literal["queued", "delivered"]
    history: Literal["truncated", "kept"] | None = None

    def to_json(self) -> dict[str, str | None]:
        """Return the object that `--json` prints."""
        state = "in_history" if self.history == "kept" else "erased"
        value = {"id": self.id, "erasure_id": self.erasure_id, "state": state, "share": self.state}
        return value | {"history": self.history} if self.history else value


def erase_item(peer: LocalPeer, prefix: str) -> Erased:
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
    if digest is None and is_git_url(peer.identity.share):
        check_may_send(peer)
        with peer.home.transaction():
            request_truncation(peer)
        return _redact_shared_folder(peer, message.id, None)
    if digest is None:
        return Erased(message.id, None, "delivered")

    def erase_locally() -> None:
        peer.home.erasures.erase(peer.address, [digest], peer.home.state.age_days, is_local=True)
        request_truncation(peer)

    body = Erasure(items=(digest,))
    sent = send_items(
        peer, [ALL], [body], re=message.id, thread=message.thread, in_transaction=erase_locally
    )
    _delete_attachments(peer, message.id)
    peer.home.erasures.purge_if_needed()
    erased = _redact_shared_folder(peer, message.id, sent.ids[0])
    return Erased(message.id, sent.ids[0], "queued") if sent.state == "queued" else erased


def _redact_shared_folder(peer: LocalPeer, item_id: str, erasure_id: str | None) -> Erased:
    """Replace the pages that contain erased items, and drop their attachments and history."""
    try:
        with get_batching(peer.share).batch():
            repair_feed(peer, TickReport(peer.name))
            upload.reconcile_attachments(peer, TickReport(peer.name))
        if not is_git_url(peer.identity.share):
            return Erased(item_id, erasure_id, "delivered")
        is_truncated = truncate_history(peer)
    except ShareError:
        return Erased(item_id, erasure_id, "queued")
    return Erased(item_id, erasure_id, "delivered", "truncated" if is_truncated else "kept")


def _delete_attachments(peer: LocalPeer, item_id: str) -> None:
    """Delete an item's attachments from the home, unless another item needs them."""
    # The transaction excludes a concurrent send, which checks for its blobs inside its own.
    with peer.home.transaction(durable=False):
        for digest in (
            peer.home.attachments.list_for_item(item_id) - peer.home.attachments.list_needed()
        ):
            peer.blobs.delete(digest)


def _check_erasable(message: StoredMessage) -> None:
    short_id = message.id[:8]
    if message.state in ("held", "dropped"):
        raise UsageError(f"{short_id} was never published, so there is nothing to erase")
    if not message.is_local:
        raise UsageError(
            f"{short_id} is not your item, and only its author can erase it; dispute it with "
            f"`peer knowledge rate {short_id} wrong --reason TEXT`"
        )
    if message.audience != ALL:
        raise UsageError(f"{short_id} is a direct message, which can only be cancelled")
    if refusal := find_refusal("erase", message.kind):
        raise UsageError(f"{short_id} {refusal}")
    if message.kind == Erasure.kind:
        raise UsageError(
            f"{short_id} is an erasure and cannot be undone; publish the erased content again "
            "instead"
        )
