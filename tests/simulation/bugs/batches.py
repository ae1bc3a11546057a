"""Planted bugs in handling a batch of writes that fails."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "delivered-before-flush",
        "Reports a message as delivered although its batch failed.",
        (Edit("peer.bus.mail.send:_write_batch", "return False", "return all(results)"),),
        scenario="failed-batches",
    ),
    Bug(
        "receipt-recorded-before-flush",
        "Records a receipt as written although its batch failed.",
        (Edit("peer.bus.delivery.write_receipts:_record_receipt", "if is_durable:", "if True:"),),
        scenario="failed-batches",
    ),
    Bug(
        "dropped-page-stays-written",
        "Keeps showing a page as written after its batch failed.",
        (
            Edit(
                "peer.bus.delivery.send:write_pages",
                "_queue_until_durable(peer, list(pulled_by_page))",
                "pass",
            ),
        ),
        scenario="failed-batches",
    ),
)
