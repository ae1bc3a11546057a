"""Planted bugs in gossip: items that cross clusters twice, never or under a forged name."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "item-forwarded-twice",
        "Forwards items that another bridge has already forwarded.",
        (
            Edit(
                "peer.knowledge.gossip.selection:Selection._check_entries",
                "get_many(missing_ids)",
                "get_many(batch)",
            ),
        ),
        scenario="linked",
    ),
    Bug(
        "cursor-kept-after-restore",
        "Keeps its cursor although the remote home was restored and reuses row ids.",
        (
            Edit(
                "peer.knowledge.gossip.forward:_queue_new_items",
                "if home.state.get(epoch_key) == epoch:",
                "if epoch:",
            ),
        ),
        scenario="restored-bridge",
    ),
    Bug(
        "question-visit-not-counted",
        "Passes on all of a question's visits, so that it never stops.",
        (
            Edit(
                "peer.knowledge.gossip.forward:_forward_queued_items",
                "count - 1",
                "count",
            ),
        ),
        scenario="linked-questions",
    ),
    Bug(
        "insight-flooded-down",
        "Sends every insight down a hierarchy, although no question has asked for it.",
        (
            Edit(
                "peer.knowledge.gossip.link:Link.is_from_ancestor",
                "cluster_of(node.author)",
                "self.source",
            ),
            Edit(
                "peer.knowledge.gossip.selection:Selection._is_on_route",
                "is_for_all and not self._has_come_up(node)",
                "is_for_all",
            ),
        ),
        scenario="hierarchy",
    ),
    Bug(
        "remote-message-not-retried",
        "Gives a message for another cluster to one bridge and never retries.",
        (
            Edit(
                "peer.bus.delivery.cross_cluster:_select_bridge_and_pages",
                "attempts += 1\n        last_row_id = 0\n",
                "attempts += 1\n",
            ),
        ),
        scenario="cross-cluster-mail",
    ),
    Bug(
        "remote-receipt-key-not-checked",
        "Accepts a receipt from another cluster regardless of who signed it.",
        (
            Edit(
                "peer.bus.delivery.cross_cluster:ingest_remote_mail",
                "is_active = _verify_remote_key(",
                "is_active = mail.encrypted.is_receipt or _verify_remote_key(",
            ),
        ),
        scenario="cross-cluster-mail",
    ),
    Bug(
        "remote-duplicate-processed",
        "Processes a remote message again when another bridge delivers a duplicate.",
        (
            Edit(
                "peer.bus.delivery.store_pages:store_page",
                "if stored.hash == page.hash:\n",
                "if stored.hash == page.hash:\n"
                "            if header.network != peer.identity.network:\n"
                "                sql = \"UPDATE item SET state = 'new' WHERE stream_row_id = ?\"\n"
                "                peer.home.db.write(sql, stream.row_id)\n",
            ),
        ),
        scenario="cross-cluster-mail",
    ),
)
