"""Bugs of doing each other's tasks: who has one, until when, and whose result counts."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "lease-never-renewed",
        "Counts how long a task takes, and not for how long nobody was heard of it.",
        (
            Edit(
                "peer.tasks.dispatch:_update_lease_ages",
                "found[grant] = 0 if is_named and beat != last else silent_ms + passed, beat",
                "found[grant] = silent_ms + passed, beat",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "never-taken-back",
        "Waits for ever for whoever has a task.",
        (
            Edit(
                "peer.tasks.dispatch:expire_leases",
                "if silent_ms <= lease_ms(peer, rows.get(name), name):",
                "if silent_ms >= 0:",
            ),
        ),
        scenario="shrinking-squads",
    ),
    Bug(
        "any-attempt-counts",
        "Takes the result of whoever had the task before.",
        (
            Edit(
                "peer.tasks.dispatch:handle_assignee_update",
                '(task.state, task.worker, task.attempt) != ("running", author, body.attempt)',
                'task.state != "running"',
            ),
        ),
        scenario="cut-off-squads",
    ),
    Bug(
        "unheard-goes-on",
        "Goes on with a task of others while it can place no heartbeat.",
        (
            Edit(
                "peer.worker.attempt:Attempt._check_lease",
                "4 * self._silent_ms > 3 * lease > 0",
                "self._silent_ms < 0",
            ),
        ),
        scenario="cut-off-squads",
    ),
    Bug(
        "worker-sends-when-halted",
        "Lets a worker send what came of a task without a look at the orders.",
        (
            Edit(
                "peer.tasks.dispatch:flush_outbox",
                "if authorization(peer).may_act:",
                "if authorization(peer):",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "stop-not-heard",
        "Goes on with a task that its keeper has stopped.",
        (
            Edit(
                "peer.tasks.assignee:handle_coordinator_update",
                'if body.step == "cancelled":',
                "if not body.step:",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "billed-twice",
        "Counts what earlier attempts of a peer have cost once more with each later one.",
        (Edit("peer.tasks.dispatch:_record_usage", " - sum(one.tokens for one in theirs)", ""),),
        scenario="squads",
    ),
    Bug(
        "result-told-nobody",
        "Ends a task of somebody else and does not tell.",
        (
            Edit(
                "peer.tasks.queue:_notify_coordinator",
                "if task.options.keeper:",
                'if task.options.keeper and step != "done":',
            ),
        ),
        scenario="squads",
    ),
)
