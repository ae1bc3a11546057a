"""Planted bugs in receiving: missing checks, receipts, cursors and unreadable files."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "attachments-not-awaited",
        "Stores a message whose attachments have not arrived yet.",
        (
            Edit(
                "peer.bus.delivery.verify_pages:accept_page",
                "if files := _list_files_if_incomplete(peer, page):",
                "if files := ():",
            ),
        ),
    ),
    Bug(
        "signature-not-checked",
        "Trusts the key that a document names without verifying the signature.",
        (
            Edit(
                "soma_protocol.signing:Envelope.is_signed_by",
                "verify_signature(",
                "True or verify_signature(",
            ),
            Edit(
                "soma_protocol.signing:Envelope.all_signatures_valid",
                "verify_signature(",
                "True or verify_signature(",
            ),
        ),
    ),
    Bug(
        "roster-not-checked",
        "Does not check whether the author's key was ever admitted.",
        (
            Edit(
                "peer.bus.delivery.verify_pages:accept_page",
                "        _check_author(peer, authorization, page)\n",
                "",
            ),
        ),
    ),
    Bug(
        "audience-not-checked",
        "Compares a page's author, epoch and number with its path, but not its audience.",
        (
            Edit(
                "peer.bus.delivery.verify_pages:_check_location",
                "location != (peer.full_address(name.author), name.epoch8, name.seq, "
                "page_file.audience)",
                "location[:3] != (peer.full_address(name.author), name.epoch8, name.seq)",
            ),
        ),
    ),
    Bug(
        "item-hash-not-checked",
        "Takes an item's id from the page header without checking the item's hash.",
        (
            Edit(
                "soma_protocol.page:_verify_item", "if item_hash(data) != digest:", "if not digest:"
            ),
        ),
        scenario="junk-files",
    ),
    Bug(
        "removed-item-accepted",
        "Accepts a page from which an item was removed without an erasure.",
        (
            Edit(
                "soma_protocol.page:_verify_item",
                "if value is None and erased:",
                "if value is None:",
            ),
        ),
    ),
    Bug(
        "missing-pages-skipped",
        "Advances `received` to the newest page even if earlier pages are missing.",
        (
            Edit(
                "peer.home.storage.mail.received:ReceivedStore.advance",
                "                if seq > received + 1:\n                    break\n",
                "",
            ),
        ),
    ),
    Bug(
        "acknowledged-but-not-stored",
        "Acknowledges every fifth page without storing its items.",
        (
            Edit(
                "peer.bus.delivery.store_pages:store_page",
                "if rule is None:",
                "if rule is None and header.seq % 5:",
            ),
        ),
    ),
    Bug(
        "lost-receipt-not-rewritten",
        "Neither acknowledges a duplicate page nor checks that its own receipts still exist.",
        (
            Edit(
                "peer.service.tick.phases:_run_preflight_checks",
                "audit_own_receipt(peer)",
                "pass",
            ),
            Edit(
                "peer.bus.delivery.store_pages:store_page",
                "received.schedule_receipt(header.author, is_urgent=not awaits_reply)",
                "pass",
            ),
            Edit(
                "peer.bus.delivery.store_pages:store_page",
                "    received.add_page(",
                "    received.schedule_receipt(header.author)\n    received.add_page(",
            ),
        ),
    ),
    Bug(
        "receipt-rewritten-every-tick",
        "Never records that a receipt was written.",
        (
            Edit(
                "peer.home.storage.mail.received:ReceivedStore.mark_receipt_written",
                "is_due = is_due NOT IN (0, ?2)",
                "is_due = 1 OR ?2",
            ),
        ),
    ),
    Bug(
        "feed-cursor-off-by-one",
        "Reads a feed only when it is at least two pages ahead.",
        (
            Edit(
                "peer.home.storage.mail.received:ReceivedStore.list_feeds_ahead",
                "announced_seq > received AND",
                "announced_seq > received + 1 AND",
            ),
        ),
    ),
    Bug(
        "bad-file-stops-inbox-scan",
        "Stops reading the inbox at the first unreadable file.",
        (
            Edit(
                "peer.bus.delivery.receive:_read_message",
                '{page_file.path}: {error}")\n        return False',
                '{page_file.path}: {error}")\n        raise KeyError from error',
            ),
            Edit(
                "peer.bus.delivery.receive:_read_message",
                "result = _quarantine_special_file(peer, page_file, error)",
                "raise KeyError from error",
            ),
            Edit(
                "peer.bus.delivery.receive:read_inbox",
                "        if _read_message(\n"
                "            peer, authorization, report, name, pending, is_ignored,"
                " prefetched.get(name)\n"
                "        ):\n",
                "        try:\n"
                "            is_done = _read_message(\n"
                "                peer, authorization, report, name, pending, is_ignored)\n"
                "        except KeyError:\n"
                "            break\n"
                "        if is_done:\n",
            ),
        ),
        scenario="junk-files",
    ),
    Bug(
        "quarantine-aborts-tick",
        "Aborts the tick when a page is quarantined.",
        (
            Edit(
                "peer.bus.delivery.verify_pages:_quarantine_page",
                "    return PageResult(problem=",
                "    raise error\n    return PageResult(problem=",
            ),
        ),
    ),
    Bug(
        "inbox-never-cleared",
        "Leaves messages in the inbox after acknowledging them.",
        (
            Edit(
                "peer.service.tick.phases:_acknowledge",
                "delete_inbox_pages(peer, tick.received_pages, report)",
                "pass",
            ),
        ),
    ),
    Bug(
        "fork-not-detected",
        "Drops a second page at the same position as a duplicate without comparing them.",
        (
            Edit(
                "peer.bus.delivery.store_pages:store_page",
                "return _handle_fork(peer, page, stream, stored.signed_header)",
                "return PageResult()",
            ),
        ),
        scenario="clones",
    ),
    Bug(
        "gap-treated-as-broken-chain",
        "Treats a page whose predecessor has not arrived yet as a broken hash chain.",
        (
            Edit(
                "peer.bus.delivery.store_pages:_check_hash_chain",
                "if previous is not None and previous.hash != page.header.prev:",
                "if (None if previous is None else previous.hash) != page.header.prev:",
            ),
        ),
    ),
    Bug(
        "feed-fork-not-detected",
        "Does not compare the feed head in a heartbeat with the stored page.",
        (
            Edit(
                "peer.bus.delivery.read_heartbeats:_apply_feed_head",
                "stored is not None and stored.hash != heartbeat.feed.hash",
                "False",
            ),
        ),
        scenario="false-heads",
    ),
    Bug(
        "announced-head-not-compared",
        "Accepts a feed page that differs from the head that its author announced.",
        (
            Edit(
                "peer.bus.delivery.store_pages:_check_hash_chain",
                "seq == stream.announced_seq and",
                "seq == -stream.announced_seq and",
            ),
        ),
        scenario="clones",
    ),
)
