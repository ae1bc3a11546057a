"""A checker for drives that defer writes: a write counts only once its batch has been applied."""

from __future__ import annotations

from peer.bus.mail.send import Sent
from soma_registry.interface import content_digest
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import PAGE, RECEIPT, list_page_item_ids, parse_document
from tests.simulation.simulator.world import World


class FlushChecker(Checker):
    """Check that a peer does not report or record the writes of a dropped batch as done.

    A "delivered" message must have reached the drive, unless it travels inside a relay to another
    cluster. A page or receipt that never reached it must not be recorded as written. The pages of
    a killed process are exempt: they are marked in advance, and delivery does not rely on the mark.
    """

    name = "flush"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._written_digests: set[str] = set()
        self._written_item_ids: set[str] = set()

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Record the documents and items that have reached the drive."""
        if instance.view.drive.defers_writes and (document := parse_document(data)):
            self._written_digests.add(document.hash)
            if document.type == PAGE:
                self._written_item_ids.update(list_page_item_ids(document.body))

    def on_sent(self, instance: Instance, sent: Sent) -> None:
        """Fail if a message is reported as delivered although its page was never applied."""
        if not instance.view.drive.defers_writes or sent.state != "delivered":
            return
        for item_id, recipient in zip(sent.ids, sent.to, strict=True):
            is_direct = "@" not in recipient and recipient != instance.name
            if is_direct and item_id not in self._written_item_ids:
                self.fail(instance.name, f"wrongly reported {item_id[:8]} as delivered")

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the home records a page or receipt of a dropped batch as written."""
        while instance.view.unconfirmed:
            data = self.world.escrow.decrypt(*instance.view.unconfirmed.pop()) or b""
            document = parse_document(data)
            if document is None or document.hash in self._written_digests:
                continue
            body = document.body
            if document.type == RECEIPT:
                recorded_digest = instance.home.received.get_receipt_digest(body["author"])
                if recorded_digest == content_digest(data):
                    self.fail(instance.name, f"wrongly recorded receipt {body['seq']} as written")
            elif document.type == PAGE and instance.failure != "killed":
                page = instance.home.sent.get_page(body["epoch"], body["audience"], body["seq"])
                if page is not None and page.delivered_at is not None:
                    self.fail(instance.name, f"wrongly recorded page {body['seq']} as written")
