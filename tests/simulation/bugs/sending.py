"""Bugs of whoever sends: forming, placing, numbering, and believing receipts."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Constant, Edit

BUGS = (
    Bug(
        "never-resent",
        "Places what it forms, and forgets what was placed before and is gone.",
        (
            Edit(
                "peer.delivery.send:send_messages",
                "        build_pages(peer, audience)",
                "        pages, _ = build_pages(peer, audience)",
            ),
            Edit(
                "peer.delivery.send:send_messages",
                "window = open_pages[: limits.stream_pages_unreceipted_max]",
                "window = pages",
            ),
        ),
    ),
    Bug(
        "resent-anew",
        "Signs a page again when it is placed again, instead of keeping its bytes.",
        (
            Edit(
                "peer.delivery.send:write_pages",
                "        for page in missing:\n",
                "        from protocol import canonical, documents\n"
                "        from soma_protocol.page import Header, form_page\n"
                "        from protocol import wire\n"
                "        from dataclasses import replace\n"
                "        for page in missing:\n"
                "            value = canonical.decode(page.data)\n"
                "            header = wire.trusted(Header, value['signed'])\n"
                "            header = replace(header, at=peer.clock.wall_ms())\n"
                "            items = [canonical.encode(item) for item in value['items']]\n"
                "            again = form_page(header, items, peer.signer)\n"
                "            page = page._replace(data=again.data)\n",
            ),
        ),
    ),
    Bug(
        "no-window",
        "Forgets the limit of 100 open pages, when forming and when placing.",
        (Constant("soma_protocol.limits:stream_pages_unreceipted_max", 100_000),),
        scenario="busy",
    ),
    Bug(
        "receipts-over-and-over",
        "Places each receipt a thousand times: the same bytes, and a drive that is busy with them.",
        (
            Edit(
                "soma_registry.peer_folder:write_receipt",
                "    place(share",
                "    for _ in range(1_000):\n        place(share",
            ),
        ),
    ),
    Bug(
        "placed-before-commit",
        "Places pages inside the transaction that forms them.",
        (
            Edit(
                "peer.delivery.send:publish_feed",
                "    place_feed(peer, pages)",
                "        place_feed(peer, pages)",
            ),
        ),
    ),
    Bug(
        "beat-before-commit",
        "Places the heartbeat inside the transaction that takes its number.",
        (
            Edit(
                "peer.delivery.write_heartbeat:publish_heartbeat",
                "    peer_folder.place_heartbeat(",
                "        peer_folder.place_heartbeat(",
            ),
        ),
    ),
    Bug(
        "beat-number-not-durable",
        "Takes the number of a heartbeat in a transaction that a loss of power undoes.",
        (
            Edit(
                "peer.delivery.write_heartbeat:publish_heartbeat",
                "peer.home.transaction()",
                "peer.home.transaction(durable=False)",
            ),
        ),
        scenario="dark",
    ),
    Bug(
        "beat-number-of-tick",
        "Numbers heartbeats by ticks, although `send` writes one, too.",
        (
            Edit(
                "peer.delivery.write_heartbeat:publish_heartbeat",
                'state.number("beat_seq") + 1',
                'state.number("tick")',
            ),
        ),
    ),
    Bug(
        "receipt-number-not-durable",
        "Takes the number of a receipt in a transaction that a loss of power undoes.",
        (
            Edit(
                "peer.delivery.write_receipts:write_due_receipts",
                "with peer.home.transaction():\n                check_moved(peer)",
                "with peer.home.transaction(durable=False):\n                check_moved(peer)",
            ),
        ),
        scenario="dark",
    ),
    Bug(
        "message-not-durable",
        "Keeps a message in a transaction that a loss of power undoes, and returns 0.",
        (
            Edit(
                "peer.mail.send:_store_items",
                "peer.home.transaction()",
                "peer.home.transaction(durable=False)",
            ),
        ),
        scenario="dark",
    ),
    Bug(
        "queued-forgotten",
        "Keeps no message while the share is out of reach, and returns 0 all the same.",
        (
            Edit(
                "peer.mail.send:_store_items",
                "            sent.add(mine, audience, peer.clock.wall_ms(), due_ms=due)",
                "            pass",
            ),
        ),
    ),
    Bug(
        "covers-one-more",
        "Takes `received` as the first page that is missing, not as the last that came.",
        (
            Edit(
                "soma_protocol.peer_documents:StreamReceipt.covers",
                "seq <= self.received",
                "seq <= self.received + 1",
            ),
        ),
    ),
    Bug(
        "covers-all-epochs",
        "Closes pages by their number, and forgets that each epoch numbers anew.",
        (
            Edit(
                "peer.storage.receipts:ReceiptStore.acknowledge_pages",
                '                " AND +epoch = ?",\n',
                "                \" AND ? <> ''\",\n",
            ),
        ),
    ),
    Bug(
        "any-receipt-believed",
        "Forgets to ask the roster for the key that signed a receipt.",
        (
            Edit(
                "peer.delivery.read_receipts:read_receipt",
                "if _is_of_old_key(peer, reader, receipt):",
                "if not receipt.key:",
            ),
        ),
        scenario="receipt-forgers",
    ),
    Bug(
        "feed-not-put-back",
        "Forgets to look whether its own feed still lies there.",
        (
            Edit(
                "peer.delivery.send:deliver_pending",
                "                put_back_feed(peer, report)\n",
                "                pass\n",
            ),
        ),
    ),
    Bug(
        "feed-offered-always",
        "Places feed pages anew at every tick, without a look at what lies there.",
        (
            Edit(
                "peer.delivery.send:repair_feed",
                "        holds = _holds(peer, None, name, page.data)\n",
                "        holds = False\n",
            ),
        ),
    ),
    Bug(
        "feed-read-whole",
        "Compares every page of its feed at every tick, not eight of them.",
        (Constant("peer.delivery.send:AUDITED_PAGES_PER_TICK", 1_000),),
    ),
    Bug(
        "temporary-left",
        "Writes a message under a temporary name first, and forgets to remove that.",
        (
            Edit(
                "soma_registry.inbox:deliver_page",
                "    share.place(path(owner, page), data)",
                "    share.place(path(owner, page) + '.tmp', data)\n"
                "    share.place(path(owner, page), data)",
            ),
        ),
    ),
)
