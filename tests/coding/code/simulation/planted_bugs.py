"""Planted bugs in remote tasks: assignment, leases, results, terms and merge queues."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "lease-never-renewed",
        "Never renews a lease, so it expires although the assignee sends heartbeats.",
        (
            Edit(
                "peer.coding.tasks.lifecycle.leases:update_ages",
                "0 if is_renewed else age_ms + step_ms",
                "age_ms + step_ms",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "lease-never-expires",
        "Never expires a lease.",
        (
            Edit(
                "peer.coding.tasks.lifecycle.lease_expiry:expire_leases",
                "if age_ms <= lease_ms:",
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
                "peer.coding.tasks.replication.coordinator:apply_worker_event",
                "(task.assignee, task.term, task.attempt) == (worker, event.term, event.attempt)",
                "task.term == event.term",
            ),
        ),
        scenario="cut-off-squads",
    ),
    Bug(
        "task-continues-without-lease",
        "Continues a remote task although it cannot write heartbeats to renew the lease.",
        (
            Edit(
                "peer.coding.tasks.worker.attempt:Attempt._check_lease",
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
                "peer.bus.mail.updates:flush_outbox",
                "recipients if get_authorization(peer).may_act else ()",
                "recipients",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "cancellation-ignored",
        "Continues a task that its coordinator has cancelled.",
        (
            Edit(
                "peer.coding.tasks.replication.replica:_apply_record",
                "if not keeps_state:",
                "if is_new_attempt or not (keeps_state or assignee.holds_attempt(peer, task)):",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "usage-counted-twice",
        "Counts the usage of an assignee's earlier attempts again with each later attempt.",
        (
            Edit(
                "peer.coding.tasks.transfer.usage:charge_worker",
                "reported - known",
                "reported",
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "coordinator-not-notified",
        "Finishes a remote task without notifying its coordinator.",
        (
            Edit(
                "peer.coding.tasks.lifecycle.transitions:end_assignment",
                "report_to_coordinator(",
                'action == "result" or report_to_coordinator(',
            ),
        ),
        scenario="squads",
    ),
    Bug(
        "record-term-not-checked",
        "Stores a record of an earlier term or a former coordinator.",
        (
            Edit(
                "peer.coding.tasks.replication.replica:_find_update_problem",
                "(task.coordinator, task.term) != (author, record.term)",
                "not task.coordinator",
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "restored-coordinator-continues",
        "Keeps coordinating other peers' tasks after a restore.",
        (
            Edit(
                "peer.coding.tasks.replication.takeover:check_own_epoch",
                "peer.home[TaskStore].list_coordinated_for_others()",
                "()",
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "landed-work-not-moved",
        "Leaves a done task's commits behind when the task moves.",
        (
            Edit(
                "peer.coding.tasks.replication.takeover:derive_resume_state",
                'task.state == "done" and task.code.landed and not task.code.merged',
                "False",
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "attempt-starts-at-root",
        "Starts an attempt without the commits of its predecessors.",
        (
            Edit(
                "peer.coding.tasks.lifecycle.merge_state:fix_base",
                ".state.tip",
                ".state.root",
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "cancelled-commit-kept",
        "Leaves the commits of a cancelled task on the integration branch.",
        (
            Edit(
                "peer.coding.tasks.lifecycle.transitions:apply_cancellation",
                "merge_state.withdraw_commits(peer, task)",
                "pass",
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "last-record-not-sent",
        "Does not tell the submitter that a task has landed.",
        (
            Edit(
                "peer.coding.tasks.transfer.publish:_send_record",
                "send_update(",
                'task.state == "done" or send_update(',
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "silence-shown-as-progress",
        "Shows the tasks of a silent machine as progressing.",
        (
            Edit(
                "peer.coding.tasks.progress.machines:find_absence",
                "_find_silence(peer, neighbour) or _convert_fault",
                "_convert_fault",
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "cancelled-task-merged",
        "Merges a task whose coordinator has not confirmed its cancellation yet.",
        (
            Edit(
                "peer.coding.tasks.lifecycle.states:is_ready",
                '("reject", "cancel")',
                '("reject",)',
            ),
        ),
        scenario="nights",
    ),
    Bug(
        "spending-limit-not-sent",
        "Assigns an attempt without its portion of the budget.",
        (
            Edit(
                "peer.coding.tasks.transfer.publish:_build_assignment",
                "micro_usd=get_portion(peer, task)",
                "micro_usd=0",
            ),
        ),
        scenario="budgeted-nights",
    ),
)
