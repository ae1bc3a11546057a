"""Planted bugs in sending: building, writing and numbering pages, and trusting receipts."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Constant, Edit

BUGS = (
    Bug(
        "never-resent",
        "Writes only newly built pages, so a page that disappeared is never resent.",
        (
            Edit(
                "peer.bus.delivery.send:send_to_member",
                "window = open_pages[: limits.stream_pages_unreceipted_max]",
                "window = pages",
            ),
        ),
    ),
    Bug(
        "resent-page-signed-again",
        "Signs a page again when resending it instead of reusing its bytes.",
        (
            Edit(
                "peer.bus.delivery.send:write_pages",
                "        for page in missing:\n",
                "        from soma_protocol import canonical, wire\n"
                "        from soma_protocol.page import PageHeader, build_page\n"
                "        from soma_protocol.records import replace\n"
                "        for page in missing:\n"
                "            value = canonical.decode(page.data)\n"
                "            header = wire.trusted(PageHeader, value['signed'])\n"
                "            header = replace(header, at=peer.clock.wall_ms())\n"
                "            items = [canonical.encode(item) for item in value['items']]\n"
                "            resigned = build_page(header, items, peer.signer)\n"
                "            page = page._replace(data=resigned.data)\n",
            ),
        ),
    ),
    Bug(
        "send-window-ignored",
        "Ignores the limit of 100 unacknowledged pages when building and writing pages.",
        (Constant("soma_protocol.limits:stream_pages_unreceipted_max", 100_000),),
        scenario="busy",
    ),
    Bug(
        "excessive-receipt-writes",
        "Writes each receipt a thousand times, which overloads the drive.",
        (
            Edit(
                "soma_registry.peer_folder:write_receipt",
                "    write_own_file(share",
                "    for _ in range(1_000):\n        write_own_file(share",
            ),
        ),
    ),
    Bug(
        "page-written-before-commit",
        "Writes pages inside the transaction that builds them.",
        (
            Edit(
                "peer.bus.delivery.send:publish_feed",
                "    write_feed_pages(peer, pages)",
                "        write_feed_pages(peer, pages)",
            ),
        ),
    ),
    Bug(
        "heartbeat-before-commit",
        "Writes the heartbeat inside the transaction that allocates its number.",
        (
            Edit(
                "peer.bus.delivery.write_heartbeat:publish_heartbeat",
                "    peer_folder.write_heartbeat(",
                "        peer_folder.write_heartbeat(",
            ),
        ),
    ),
    Bug(
        "heartbeat-number-not-durable",
        "Allocates a heartbeat number in a transaction that a power loss rolls back.",
        (
            Edit(
                "peer.bus.delivery.write_heartbeat:publish_heartbeat",
                "peer.home.transaction()",
                "peer.home.transaction(durable=False)",
            ),
        ),
        scenario="power-cuts",
    ),
    Bug(
        "heartbeat-numbered-by-tick",
        "Numbers heartbeats by tick, although `send` also writes heartbeats.",
        (
            Edit(
                "peer.bus.delivery.write_heartbeat:publish_heartbeat",
                "state.get(state_keys.HEARTBEAT_SEQ) + 1",
                "state.get(state_keys.TICK)",
            ),
        ),
    ),
    Bug(
        "receipt-number-not-durable",
        "Allocates a receipt number in a transaction that a power loss rolls back.",
        (
            Edit(
                "peer.bus.delivery.write_receipts:write_due_receipts",
                "peer.home.transaction()",
                "peer.home.transaction(durable=False)",
            ),
        ),
        scenario="power-cuts",
    ),
    Bug(
        "message-not-durable",
        "Reports success for a message stored in a transaction that a power loss rolls back.",
        (
            Edit(
                "peer.bus.mail.send:_send_composed",
                "peer.home.transaction()",
                "peer.home.transaction(durable=False)",
            ),
        ),
        scenario="power-cuts",
    ),
    Bug(
        "queued-message-not-stored",
        "Reports success but stores no message while the shared folder is unreachable.",
        (
            Edit(
                "peer.bus.mail.send:_store_items",
                "sent_store.add(items, audience, peer.clock.wall_ms())",
                "pass",
            ),
        ),
    ),
    Bug(
        "receipt-off-by-one",
        "Treats `received` as the first missing page instead of the last received page.",
        (
            Edit(
                "soma_protocol.peer_documents:StreamReceipt.covers",
                "seq <= self.received",
                "seq <= self.received + 1",
            ),
        ),
    ),
    Bug(
        "receipt-ignores-epoch",
        "Acknowledges pages by number alone, although each epoch restarts the numbering.",
        (
            Edit(
                "peer.home.storage.mail.receipts:ReceiptStore.acknowledge_pages",
                "+epoch = ?",
                "? <> ''",
            ),
        ),
    ),
    Bug(
        "receipt-key-not-checked",
        "Does not check a receipt's signing key against the roster.",
        (
            Edit(
                "peer.bus.delivery.read_receipts:read_receipt",
                "if _uses_retired_key(peer, recipient, receipt):",
                "if not receipt.key:",
            ),
        ),
        scenario="receipt-forgers",
    ),
    Bug(
        "feed-not-repaired",
        "Never checks whether its own feed is still in the shared folder.",
        (
            Edit(
                "peer.bus.delivery.pending:deliver_pending",
                "repair_feed(peer, report)",
                "pass",
            ),
        ),
    ),
    Bug(
        "feed-rewritten-every-tick",
        "Rewrites feed pages in every tick without checking the existing files.",
        (
            Edit(
                "peer.bus.delivery.send:repair_feed",
                "is_intact = _feed_has_page(peer, name, page.data)",
                "is_intact = False",
            ),
        ),
    ),
    Bug(
        "feed-audit-unbounded",
        "Audits every page of its feed in every tick instead of eight pages.",
        (Constant("peer.bus.delivery.send:AUDITED_PAGES_PER_TICK", 1_000),),
    ),
    Bug(
        "temporary-file-leaked",
        "Writes a message under a temporary name and never removes that file.",
        (
            Edit(
                "soma_registry.inbox:deliver_page",
                "    share.write(page_path(owner, page), data)",
                "    share.write(page_path(owner, page) + '.tmp', data)\n"
                "    share.write(page_path(owner, page), data)",
            ),
        ),
    ),
)
