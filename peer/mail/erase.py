"""Taking back what was published: it leaves the shared folder, and every home that hears of it.

Rules: the erasure, and what this home forgets, are one transaction; then pages in the shared folder
are replaced by the same ones without the item. What cannot be reached now the next ticks replace,
because its size differs. Nothing can make somebody unread what it has read, or copied.
"""

from __future__ import annotations

from typing import Literal

from peer.core.context import Context
from peer.core.report import Report
from peer.delivery import offer_attachments
from peer.delivery.outbox import put_back_feed
from peer.mail.send import send
from peer.storage.messages import Message
from protocol.errors import ShareError, UsageError
from protocol.messages import Certificate, Erasure, Vote
from protocol.page import ALL
from protocol.records import record


@record
class Erased:
    """What `erase` did; `by` is the item that says so, None where it was erased before."""

    id: str
    by: str | None
    state: Literal["queued", "delivered"]

    def as_json(self) -> dict[str, str | None]:
        """What the command line prints of it with `--json`."""
        return {"id": self.id, "by": self.by, "state": "erased", "share": self.state}


def erase(peer: Context, prefix: str) -> Erased:
    """Take back the published item whose id begins with `prefix`.

    NotFoundError for an unknown one, UsageError for what cannot be taken back, and as `send`.
    """
    message = peer.home.messages.get(prefix)
    _check(message)
    digest = peer.home.erasures.hash_of(message.id)
    if digest is None:
        return Erased(message.id, None, "delivered")

    def along() -> None:
        peer.home.erasures.take_back(peer.address, [digest], peer.home.state.days_lived, mine=True)

    body = Erasure(items=(digest,))
    sent = send(peer, [ALL], [body], re=message.id, thread=message.thread, along=along)
    state: Literal["queued", "delivered"] = "queued" if sent.state == "queued" else "delivered"
    _drop_files(peer, message.id)
    peer.home.erasures.scrub()
    try:
        put_back_feed(peer, Report(peer.name))
        offer_attachments.audit(peer, Report(peer.name))
    except ShareError:
        state = "queued"
    return Erased(message.id, sent.ids[0], state)


def _drop_files(peer: Context, item: str) -> None:
    """Its attachments leave this home, where nothing else needs them."""
    with peer.home.transaction(durable=False):  # whoever sends one meanwhile looks for it in its
        for name in peer.home.attachments.of(item) - peer.home.attachments.wanted():
            peer.blobs.drop(name)


def _check(message: Message) -> None:
    short = message.id[:8]
    if message.state in ("asked", "dropped"):
        raise UsageError(
            f"{short} was never published; where it still waits for a steward's yes"
            f" `peer outbox cancel {short}` takes it back"
        )
    if not message.mine:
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
