"""Bugs of acting: twice, not at all, or in answer to what nobody asked."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

_SETTLE = (
    "        peer.home.received.settle([new.n for new in done],"
    ' "processed", peer.clock.wall_ms())\n'
)

BUGS = (
    Bug(
        "asks-for-a-mentor-again",
        "Asks the same peer to be its mentor at every tick.",
        (
            Edit(
                "peer.knowledge.mentoring.search:_list_candidates",
                "address not in spoken_to and ",
                "",
            ),
            Edit(
                "peer.knowledge.mentoring.search:_needs_mentor",
                "return not any(",
                "return True or any(",
            ),
        ),
    ),
    Bug(
        "two-offers",
        "Answers who asks for a mentor twice.",
        (
            Edit(
                "peer.knowledge.mentoring.handlers:_answer_request",
                "    return [Send(to=author, body=offer)]",
                "    return [Send(to=author, body=offer), Send(to=author, body=offer)]",
            ),
        ),
    ),
    Bug(
        "end-names-the-last",
        "Says that the trouble of its newest alert is over, not that of the first.",
        (
            Edit(
                "peer.storage.health_issues:HealthIssueStore.mark_reported",
                "alert = coalesce(alert, ?)",
                "alert = ?",
            ),
        ),
        scenario="unwell",
    ),
    Bug(
        "trouble-told-each-tick",
        "Tells of what lasts at each tick, and for ever.",
        (
            Edit(
                "soma_protocol.health_issues:next_alert_action",
                'return "again" if stale and known.times < times_max else "wait"',
                'return "again"',
            ),
        ),
        scenario="unwell",
    ),
    Bug(
        "processed-in-two-steps",
        'Commits the effects of items, and marks them "processed" in a transaction after that.',
        (
            Edit(
                "peer.tick.process:_process_batch",
                _SETTLE,
                "    with peer.home.transaction(durable=False):\n" + _SETTLE,
            ),
        ),
        scenario="mortal",
    ),
    Bug(
        "marked-before-effects",
        'Marks items "processed" in a transaction before that of their effects.',
        (
            Edit(
                "peer.tick.process:_process_batch",
                "    with peer.home.transaction(durable=False):\n",
                "    with peer.home.transaction(durable=False):\n"
                "        peer.home.received.settle([n.n for n in batch], 'processed',"
                " peer.clock.wall_ms())\n"
                "    with peer.home.transaction(durable=False):\n",
            ),
        ),
        scenario="mortal",
    ),
    Bug(
        "known-by-position",
        "Knows items by their place in a stream: what is offered again in a new epoch is new.",
        (
            Edit(
                "peer.storage.received:ReceivedStore.add_items",
                " processed_at = excluded.processed_at WHERE state = 'new'",
                " processed_at = excluded.processed_at",
            ),
        ),
    ),
    Bug(
        "batch-left-behind",
        "Marks the whole batch processed, also what an error interrupted or was never tried.",
        (
            Edit(
                "peer.storage.received:ReceivedStore.list_ready_items",
                "item.state = 'new'",
                "item.state = 'new' AND item.place < 1",
            ),
        ),
    ),
    Bug(
        "auto-answers-auto",
        "Lets handlers answer whatever is automatic.",
        (Edit("peer.tick.effects:_check_loop_rules", "if not item.head.auto or", "if True or"),),
        scenario="talkers",
    ),
    Bug(
        "asks-for-ever",
        "Forgets to count the questions that handlers ask in one conversation.",
        (
            Edit(
                "peer.tick.effects:_check_rate_limits",
                "elif asks and peer.home.sent.asked_count(thread) >= auto_questions_max:",
                "elif False:",
            ),
        ),
        scenario="talkers",
    ),
    Bug(
        "answers-to-everybody",
        "Publishes its answer instead of sending it to who asked.",
        (
            Edit(
                "peer.tick.effects:_queue_reply",
                "audience = effect.to if isinstance(effect, Send) else ALL",
                "audience = ALL",
            ),
        ),
    ),
    Bug(
        "answers-notes",
        "Thanks for every alert with a note.",
        (
            Edit(
                "peer.tick.routing:handle_alert",
                "    line = ",
                "    from soma_protocol.messages import Note\n"
                "    thanks = [Send(to=item.head.author, body=Note(text='thanks'))]\n"
                "    line = ",
            ),
            Edit(
                "peer.tick.routing:handle_alert",
                "    return [\n        Escalate(",
                "    return thanks + [\n        Escalate(",
            ),
        ),
    ),
    Bug(
        "effects-dropped",
        "Marks items processed whose effects it never applied, where they are no messages.",
        (
            Edit(
                "peer.tick.effects:apply_effects",
                "reason = _apply_one(peer, effect, item, received.audience,",
                "reason = (lambda *_, **__: None)(peer, effect, item, received.audience,",
            ),
        ),
    ),
    Bug(
        "answer-dropped",
        "Takes what it knows from the asker itself, and from nobody else, for an answer.",
        (
            Edit(
                "peer.tick.process:HomeView.search_claims",
                "by=by, but=but",
                "by=but",
            ),
        ),
    ),
)
