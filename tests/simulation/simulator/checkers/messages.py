"""Checkers for message delivery: nothing is lost, duplicated or partially stored."""

from __future__ import annotations

from collections import Counter
from hashlib import sha256
from typing import Any

import orjson

from peer.home.storage import Home
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.ledger import ALL, Message
from tests.simulation.simulator.parsing import (
    PAGE,
    SignedPayload,
    list_page_item_ids,
    parse_document,
    parse_receipt_path,
    strip_cluster,
)
from tests.simulation.simulator.world import World


class DeliveryChecker(Checker):
    """Check that every honest recipient processes every message from an honest author.

    A broadcast must reach every honest member, including those who join later. A message must also
    be in its author's home after a successful send and at the end of the run.

    Messages are exempt if their author or recipient is hostile or has left, if a restored home no
    longer has them (see `Message.guaranteed`), or if they have expired or passed the one-year
    retention.
    """

    name = "delivery"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._sending: dict[Instance, list[tuple[Home, int]]] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Remember the peer's newest message before a send, to detect the new one."""
        if operation == "send":
            snapshot = (instance.home, instance.newest_row_id(1))
            self._sending.setdefault(instance, []).append(snapshot)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if a send succeeded without storing a message in the sender's home."""
        if operation != "send":
            return
        home, newest = self._sending[instance].pop()
        if (
            instance.failure is None
            and instance.home is home
            and instance.newest_row_id(1) == newest
        ):
            self.fail(
                instance.name,
                "message lost: a send succeeded but stored no new message in the home",
            )

    def on_run_end(self) -> None:
        """Check that every guaranteed message was processed and its author still has it."""
        for message in self.world.ledger.messages.values():
            author = self.world.instances[message.author]
            is_required = message.guaranteed and not self.is_past_retention(message)
            if is_required and author.honest and author.is_member:
                self._check_message(author, message)

    def _check_message(self, author: Instance, message: Message) -> None:
        label = f"{message.kind} {message.id[:8]} of {author.name} (round {message.round})"
        row = author.home.db.read_one(
            "SELECT state FROM item WHERE id = ? AND is_local = 1", message.id
        )
        if row is None:
            self.fail(author.name, f"data loss: {label} is missing from its author's home")
        if not (self.world.quiet and author.powered_on) or row[0] == "expired":
            return
        for recipient in self.world.list_live_members():
            is_addressed = recipient is not author and message.to in (ALL, recipient.name)
            if is_addressed and not recipient.processed[message.id]:
                self.fail(recipient.name, f"message lost: never processed the {row[0]} {label}")


class ExactlyOnceChecker(Checker):
    """Check that an item's effects are committed once, together with its processed mark.

    Effects are counted at every commit. At the end, the items marked as processed must be exactly
    those whose effects were committed. No home may answer a question automatically twice, unless it
    has custom handlers.
    """

    name = "exactly-once"

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        """Fail if the peer has processed this item before."""
        times = instance.processed[item_id]
        if times > 1:
            self.fail(
                instance.name,
                f"committed the effects of item {item_id[:8]} {times} times, not exactly once",
            )

    def on_run_end(self) -> None:
        """Check that the processed marks are accurate and no question was answered twice."""
        for instance in self.world.list_honest_members():
            self._check_processed_marks(instance)
            if not instance.has_custom_handlers:
                self._check_single_answers(instance)

    def _check_processed_marks(self, instance: Instance) -> None:
        rows = instance.home.db.read(
            "SELECT id, author, stream_row_id FROM item"
            " WHERE is_local = 0 AND state = 'processed' AND understood = 1"
        )
        marked = {
            item_id
            for item_id, author, stream in rows
            # A broadcast from another cluster arrives in a relay, which is the processed item.
            if (stream is not None or not instance.is_remote_address(author))
        }
        committed = {item_id for item_id, times in instance.processed.items() if times}
        for item_id in sorted(marked - committed):
            self.fail(instance.name, f"wrongly marked {item_id[:8]} as processed without effects")
        for item_id in sorted(committed - marked):
            message = self.world.ledger.messages.get(item_id)
            if message is None or not self.is_past_retention(message):
                self.fail(instance.name, f"failed to mark {item_id[:8]} as processed")

    def _check_single_answers(self, instance: Instance) -> None:
        rows = instance.home.db.read(
            "SELECT id FROM item WHERE is_local = 1 AND auto = 1 AND kind <> 'alert'"
        )
        items = (instance.read_item(*row) for row in rows)
        # A bridge that answers also publishes that it has searched the region, once.
        answered = Counter((item.get("re"), item["body"].get("step")) for item in items)
        for (question, _), times in answered.items():
            if times > 1 and question is not None:  # None counts the items that are not replies.
                self.fail(
                    instance.name,
                    f"question {question[:8]} has {times} automatic answers instead of at most one",
                )


class AttachmentChecker(Checker):
    """Check that a message is stored only after all its attachments are stored intact.

    Each direct message is checked on arrival. Items published to all peers are stored without their
    attachments.
    """

    name = "attachments"

    def on_items_received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        """Fail if a direct message was stored with a missing or damaged attachment."""
        for item_id, author in items if instance.honest else ():
            row = instance.home.db.read_one("SELECT data, audience FROM item WHERE id = ?", item_id)
            if row is None or row[1] == "all":
                continue
            for file in orjson.loads(row[0]).get("attachments", ()):
                data = instance.blobs.files.get(file["sha256"])
                if data is None or sha256(data).hexdigest() != file["sha256"]:
                    label = f"{file['sha256'][:8]} of {item_id[:8]} by {author}"
                    self.fail(
                        instance.name, f"wrongly stored a message without its attachment {label}"
                    )


# (author, epoch, audience, seq) of a page.
_PagePosition = tuple[str, str, str, int]


class ReceiptChecker(Checker):
    """Check that a receipt acknowledges only pages that are stored with all their items.

    For each newly acknowledged page of an honest author, the home must store a digest that the
    author signed and every item that the header lists. The receipt must give the hash of the last
    page, and no item may be pending below the position reported as processed. Pages that the author
    no longer resends (those below the stream's floor) and the items of refused pages are exempt.
    """

    name = "receipts"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._pages: dict[_PagePosition, dict[str, tuple[str, ...]]] = {}
        self._checked: dict[Home, set[_PagePosition]] = {}

    def on_signed(self, instance: Instance, payload: SignedPayload) -> None:
        """Record the items of each signed page, to compare later receipts with them."""
        if payload.type == PAGE:
            body = payload.body
            position = (body["author"], body["epoch"], body["audience"], body["seq"])
            self._pages.setdefault(position, {})[payload.hash] = list_page_item_ids(body)

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """If the file is a receipt, check that the peer has stored all that it acknowledges."""
        if not instance.honest or parse_receipt_path(path) is None:
            return
        receipt = parse_document(data)
        if receipt is None:
            self.fail(instance.name, f"wrote an invalid receipt to {path}")
        author = receipt.body["author"]
        for entry in receipt.body["streams"]:
            if entry["audience"] == instance.identity.address:
                self._check_stream_receipt(instance, author, entry)

    def _check_stream_receipt(self, instance: Instance, author: str, entry: dict[str, Any]) -> None:
        checked = self._checked.setdefault(instance.home, set())
        label = f"its receipt for {strip_cluster(author)} (epoch {entry['epoch'][:8]})"
        stream = instance.home.db.read_one(
            "SELECT row_id, max(floor, first_kept_seq) FROM incoming_stream"
            " WHERE author = ? AND key = ? AND epoch = ? AND audience = ?",
            *(author, entry["key"], entry["epoch"], entry["audience"]),
        )
        if stream is None:
            self.fail(
                instance.name,
                f"{label} wrongly acknowledges a page sequence that this peer does not know",
            )
        stream_id, floor = stream
        rows = instance.home.db.read(
            "SELECT seq, hash, refused FROM incoming_page WHERE stream_row_id = ?", stream_id
        )
        pages = {row[0]: (row[1], row[2]) for row in rows}
        covered = list(range(max(floor, 1), entry["received"] + 1))
        for low, high in entry.get("received_ranges", ()):
            covered += range(low, high + 1)
        for seq in covered:
            position = (author, entry["epoch"], entry["audience"], seq)
            if position in checked:
                continue
            if seq not in pages:
                self.fail(
                    instance.name, f"{label} wrongly acknowledges page {seq}, which is not stored"
                )
            self._check_page_items(instance, position, *pages[seq], label)
            checked.add(position)
        row = instance.home.db.read_one(
            "SELECT min(seq) FROM item WHERE stream_row_id = ? AND state = 'new' AND seq <= ?",
            *(stream_id, entry["processed"]),
        )
        if row is not None and row[0] is not None:
            self.fail(
                instance.name,
                f"{label} wrongly reports pages up to {entry['processed']} as processed, but page "
                f"{row[0]} is pending",
            )
        head = entry.get("head")
        last = entry["received"]
        if head is not None and last in pages and pages[last][0] != head:
            self.fail(
                instance.name,
                f"{label} has the wrong hash for the stored page {last}",
            )

    def _check_page_items(
        self,
        instance: Instance,
        position: _PagePosition,
        digest: str,
        refused: str | None,
        label: str,
    ) -> None:
        author = self.world.instances.get(strip_cluster(position[0]))
        if refused is not None or author is None or not author.honest:
            return
        ids = self._pages.get(position, {}).get(digest)
        if ids is None:
            self.fail(
                instance.name,
                f"{label} wrongly acknowledges a page {position[3]} that its author never signed",
            )
        for item_id in ids:
            row = instance.home.db.read_one(
                "SELECT 1 FROM item WHERE id = ? AND is_local = 0", item_id
            )
            if row is None:
                self.fail(
                    instance.name,
                    f"{label} wrongly acknowledges page {position[3]}, but item {item_id[:8]} is "
                    "not stored",
                )
