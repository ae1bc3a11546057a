"""Planted bugs in remote tasks: assignment, leases, results and usage accounting."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "lease-never-renewed",
        "Never renews a lease, so it expires although the assignee sends heartbeats.",
        (
            Edit(
                "peer.tasks.dispatch:_update_lease_ages",
                "0 if is_held and heartbeat != last_heartbeat else age_ms + elapsed_ms",
                "age_ms + elapsed_ms",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "lease-never-expires",
        "Never expires a lease.",
        (
            Edit(
                "peer.tasks.dispatch:expire_leases",
                "if age_ms <= lease_duration_ms(peer, neighbours.get(name), name):",
                "if age_ms >= 0:",
            ),
        ),
        scenario="shrinking-squads",
    ),
    Bug(
        "stale-attempt-accepted",
        "Accepts the result of an earlier attempt.",
        (
            Edit(
                "peer.tasks.dispatch:handle_assignee_update",
                '(task.state, task.assignee, task.attempt) != ("running", author, update.attempt)',
                'task.state != "running"',
            ),
        ),
        scenario="cut-off-squads",
    ),
    Bug(
        "task-continues-without-lease",
        "Continues a remote task although it cannot write heartbeats to renew the lease.",
        (
            Edit(
                "peer.worker.attempt:Attempt._check_lease",
                "4 * self._lease_age_ms > 3 * lease_ms > 0",
                "False",
            ),
        ),
        scenario="cut-off-squads",
    ),
    Bug(
        "worker-sends-when-halted",
        "Lets a worker send task results without checking for halts.",
        (
            Edit(
                "peer.tasks.updates:flush_outbox",
                "if get_authorization(peer).may_act:",
                "if get_authorization(peer):",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "cancellation-ignored",
        "Continues a task that its coordinator has cancelled.",
        (
            Edit(
                "peer.tasks.assignee:handle_coordinator_update",
                'if update.step == "cancelled":',
                "if not update.step:",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "usage-counted-twice",
        "Counts the usage of an assignee's earlier attempts again with each later attempt.",
        (
            Edit(
                "peer.tasks.dispatch:_record_usage",
                " - sum(session.tokens for session in sessions)",
                "",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "coordinator-not-notified",
        "Finishes a remote task without notifying its coordinator.",
        (
            Edit(
                "peer.tasks.queue:_notify_coordinator",
                "if task.options.coordinator:",
                'if task.options.coordinator and step != "done":',
            ),
        ),
        scenario="squads",
    ),
)
