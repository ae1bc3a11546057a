"""Planted bugs in recovery: new epochs, restored homes and repair."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "recipient-new-epoch-missed",
        "Reads the receipt of a peer in a new epoch only if messages for it are pending.",
        (
            Edit(
                "peer.bus.delivery.pending:deliver_pending",
                "_recheck_receipts(peer, report)",
                "pass",
            ),
        ),
    ),
    Bug(
        "no-resend-after-home-loss",
        "Never resends acknowledged pages, even if their recipient has lost its home.",
        (
            Edit(
                "peer.bus.delivery.read_receipts:apply_receipt",
                "bool(known_epochs) and receipt.reader_epoch not in known_epochs",
                "not known_epochs",
            ),
        ),
        scenario="restores",
    ),
    Bug(
        "ended-epochs-accepted",
        "Forgets a neighbour's ended epochs, so old receipts and heartbeats count again.",
        (
            Edit(
                "peer.bus.delivery.remote_epochs:get_ended_epochs",
                "return tuple(",
                "return () and tuple(",
            ),
        ),
        scenario="restores",
    ),
    Bug(
        "repair-does-not-requeue",
        "Withdraws the open pages of the old epoch without requeueing their items.",
        (
            Edit(
                "peer.home.storage.mail.sent:SentStore.requeue_ended_epochs",
                "SET state = 'waiting', epoch",
                "SET state = 'paged', epoch",
            ),
        ),
    ),
    Bug(
        "repair-not-atomic",
        "Requeues the old epoch's items and starts the new epoch in separate transactions.",
        (
            Edit(
                "peer.bus.delivery.local_epochs:start_new_epoch",
                "        epoch = home.state.begin_epoch(",
                "            home.sent.requeue_ended_epochs([current])\n"
                "    with home.transaction():\n"
                "        epoch = home.state.begin_epoch(",
            ),
        ),
        scenario="partial-writes",
    ),
    Bug(
        "clone-evidence-ignored",
        "Ignores evidence of a clone, so a restored home continues to sign.",
        (
            Edit(
                "peer.bus.delivery.key_state:pause_for_clone",
                "    with peer.home.transaction():",
                "    if evidence:\n        return\n    with peer.home.transaction():",
            ),
        ),
        scenario="restores",
    ),
    Bug(
        "old-heartbeat-taken-for-clone",
        "Ignores the epoch of its own heartbeat, so after a repair the old one looks like"
        " a clone's.",
        (
            Edit(
                "peer.bus.delivery.key_state:_check_foreign_heartbeat",
                "is_ahead = heartbeat.epoch == state.epoch and ",
                "is_ahead = ",
            ),
        ),
    ),
    Bug(
        "oldest-page-announced-as-head",
        "Announces the oldest page of its feed as the head instead of the newest.",
        (
            Edit(
                "peer.home.storage.mail.sent:SentStore.get_feed_head",
                "ORDER BY row_id DESC",
                "ORDER BY row_id",
            ),
        ),
    ),
    Bug(
        "unknown-epochs-not-ended",
        "Declares only the epochs that its own home knows as ended.",
        (
            Edit(
                "peer.bus.delivery.local_epochs:find_published_epochs",
                "claims = _collect_epoch_claims(share, identity)",
                "claims = []",
            ),
        ),
        scenario="lost-homes",
    ),
)
