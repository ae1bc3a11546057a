"""Bugs of doing each other's tasks: who has one, until when, and whose result counts."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "lease-never-renewed",
        "Counts how long a task takes, and not for how long nobody was heard of it.",
        (
            Edit(
                "peer.tasks.team:_silences",
                "found[grant] = 0 if is_named and beat != last else silent_ms + passed, beat",
                "found[grant] = silent_ms + passed, beat",
            ),
        ),
        weather="squads",
    ),
    Bug(
        "never-taken-back",
        "Waits for ever for whoever has a task.",
        (
            Edit(
                "peer.tasks.team:take_back",
                "if silent_ms <= lease_ms(peer, rows.get(name), name):",
                "if silent_ms >= 0:",
            ),
        ),
        weather="shrinking-squads",
    ),
    Bug(
        "any-attempt-counts",
        "Takes the result of whoever had the task before.",
        (
            Edit(
                "peer.tasks.team:hear",
                '(task.state, task.worker, task.attempt) != ("running", author, body.attempt)',
                'task.state != "running"',
            ),
        ),
        weather="cut-off-squads",
    ),
    Bug(
        "unheard-goes-on",
        "Goes on with a task of others while it can place no heartbeat.",
        (
            Edit(
                "peer.worker.attempt:Attempt._unheard",
                "4 * self._silent_ms > 3 * lease > 0",
                "self._silent_ms < 0",
            ),
        ),
        weather="cut-off-squads",
    ),
    Bug(
        "worker-sends-when-halted",
        "Lets a worker send what came of a task without a look at the orders.",
        (
            Edit(
                "peer.tasks.team:send_to",
                "if authorization(peer).may_act:",
                "if authorization(peer):",
            ),
        ),
        weather="squads",
    ),
    Bug(
        "stop-not-heard",
        "Goes on with a task that its keeper has stopped.",
        (Edit("peer.tasks.guests:hear", 'if body.step == "cancelled":', "if not body.step:"),),
        weather="squads",
    ),
    Bug(
        "billed-twice",
        "Counts what earlier attempts of a peer have cost once more with each later one.",
        (Edit("peer.tasks.team:_bill", " - sum(one.tokens for one in theirs)", ""),),
        weather="squads",
    ),
    Bug(
        "result-told-nobody",
        "Ends a task of somebody else and does not tell.",
        (
            Edit(
                "peer.tasks.queue:_report",
                "if task.options.keeper:",
                'if task.options.keeper and step != "done":',
            ),
        ),
        weather="squads",
    ),
)
