"""Planted bugs in processing: items handled twice or never, and unwanted replies."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "resolution-cites-wrong-alert",
        "Refers to the newest alert instead of the first when a health issue is resolved.",
        (
            Edit(
                "peer.bus.health.alerts:_record_issue",
                "first_alert_id or alert_id",
                "alert_id",
            ),
        ),
        scenario="health-issues",
    ),
    Bug(
        "alert-repeated-every-tick",
        "Repeats the alert for an ongoing health issue in every tick, without limit.",
        (
            Edit(
                "soma_protocol.health_issues:next_alert_action",
                'return "remind" if reminder_due and state.alert_count < MAX_ALERTS else "wait"',
                'return "remind"',
            ),
        ),
        scenario="health-issues",
    ),
    Bug(
        "marked-after-effects",
        "Marks items as processed in a transaction after the one with their effects.",
        (
            Edit(
                "peer.service.tick.process:_process_batch",
                "        peer.home.received.set_item_state(",
                "    with peer.home.transaction(durable=False):\n"
                "        peer.home.received.set_item_state(",
            ),
        ),
        scenario="crashes",
    ),
    Bug(
        "marked-before-effects",
        "Marks items as processed in a transaction before the one with their effects.",
        (
            Edit(
                "peer.service.tick.process:_process_batch",
                "    with peer.home.transaction(durable=False):\n",
                "    with peer.home.transaction(durable=False):\n"
                "        row_ids = [pending.row_id for pending in batch]\n"
                "        now_ms = peer.clock.wall_ms()\n"
                "        peer.home.received.set_item_state(row_ids, 'processed', now_ms)\n"
                "    with peer.home.transaction(durable=False):\n",
            ),
        ),
        scenario="crashes",
    ),
    Bug(
        "deduplicated-by-position",
        "Identifies items by stream position, so an item resent in a new epoch counts as new.",
        (
            Edit(
                "peer.home.storage.mail.received:ReceivedStore.add_items",
                " processed_at = excluded.processed_at WHERE state = 'new'",
                " processed_at = excluded.processed_at",
            ),
        ),
    ),
    Bug(
        "only-first-item-processed",
        "Processes only the first item of each page.",
        (
            Edit(
                "peer.home.storage.mail.received:ReceivedStore.list_ready_items",
                "item.state = 'new'",
                "item.state = 'new' AND item.position < 1",
            ),
        ),
    ),
    Bug(
        "automatic-reply-loop",
        "Lets handlers reply to automatic messages.",
        (
            Edit(
                "peer.service.tick.effects:_check_loop_rules", "if not item.head.auto:", "if True:"
            ),
        ),
        scenario="reply-loops",
    ),
    Bug(
        "automatic-question-chain",
        "Lets an automatic question cause another question.",
        (
            Edit(
                "peer.service.tick.effects:_check_loop_rules",
                "is_for_asker and isinstance(effect.body, Answer)",
                "is_for_asker",
            ),
        ),
        scenario="reply-loops",
    ),
    Bug(
        "answer-broadcast",
        "Publishes an answer instead of sending it to the asker.",
        (
            Edit(
                "peer.service.tick.effects:_queue_reply",
                "audience = effect.to if isinstance(effect, Send) else ALL",
                "audience = ALL",
            ),
        ),
    ),
    Bug(
        "reply-to-every-alert",
        "Replies to every alert with a note.",
        (
            Edit(
                "peer.service.tick.routing:handle_alert",
                "    line = ",
                "    from soma_protocol.messages import Note\n"
                "    thanks = [Send(to=item.head.author, body=Note(text='thanks'))]\n"
                "    line = ",
            ),
            Edit(
                "peer.service.tick.routing:handle_alert",
                "    return [\n        Escalate(",
                "    return thanks + [\n        Escalate(",
            ),
        ),
    ),
    Bug(
        "effects-dropped",
        "Marks items as processed without applying their local effects.",
        (
            Edit(
                "peer.service.tick.effects:apply_effects",
                "_apply_local_effect(",
                "(lambda *_, **__: None)(",
            ),
        ),
    ),
    Bug(
        "answer-dropped",
        "Treats its own insights as the asker's, which are never quoted.",
        (
            Edit(
                "peer.service.tick.process:HomeView.find_answer",
                "question, self._readers)",
                "question, {self.address})",
            ),
        ),
    ),
)
