"""Evaluate waiting tasks again when the cause of their wait may have changed (ASK-9).

Every tick calls `review_waiting_tasks`, so a command that changes a squad, a charter or a setting
need not know which tasks it affects.

- A task that awaits an approval is checked against the current policy. Such tasks are few.
- Only a new attempt can tell whether a declined task can start. Its delay therefore ends when the
  conditions change here, or on the worker that declined it, whose heartbeat counts its changes.
"""

from __future__ import annotations

import hashlib
import json

from peer.coding.tasks.dispatch import assignee
from peer.coding.tasks.lifecycle.faults import count_fault_declines
from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.policy.provenance import name_approval
from peer.coding.tasks.settings import CUSTOM_METHODS
from peer.coding.tasks.state_keys import (
    CAPACITY,
    WORK_CONDITIONS,
    WORK_REVISION,
)
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, MODEL_API, WORK
from peer.engines.state_keys import SANDBOX_PROBE
from peer.home.local_peer import LocalPeer
from peer.trust.approvals import signed
from peer.trust.approvals.kinds import (
    ApprovalKind,
    withdraw_obsolete_approvals,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.effective import RUN_EFFECT

_LOCAL_CONDITIONS = ""  # Their key among the names of the workers.
_MAX_EARLY_FAULT_RETRIES = 3


class HeldTasks(ApprovalKind):
    """The tasks that wait for a steward's approval to run here."""

    def is_waiting(self, request: Approval) -> bool:
        """Return whether the task has neither ended nor moved."""
        return self.peer.home[TaskStore].is_awaiting_approval(_get_task_id(request))

    def release(self, request: Approval) -> None:
        """Let the task start, at which point policy is checked again."""
        task_id = _get_task_id(request)
        self.peer.home[TaskStore].approve(task_id, self.peer.clock.wall_ms())

    def reject(self, request: Approval, reason: str) -> None:
        """Fail the task."""
        task_id = _get_task_id(request)
        self.peer.home[TaskStore].deny(task_id, reason, self.peer.clock.wall_ms())


def _get_task_id(request: Approval) -> str:
    return request.subject.partition(":")[0]  # See `name_approval`.


def review_waiting_tasks(peer: LocalPeer) -> None:
    """Release or fail the tasks that wait for a reason that no longer applies."""
    if peer.home[ApprovalStore].list_open():
        with peer.home.transaction(durable=False):
            # A denial takes precedence over a change that arrives in the same tick.
            signed.expire_approvals(peer)
            for request in peer.home[ApprovalStore].list_open():
                if request.kind == RUN_EFFECT:
                    _review_approval(peer, request)
    withdraw_obsolete_approvals(peer)
    _retry_declined_tasks(peer)


def _review_approval(peer: LocalPeer, request: Approval) -> None:
    """Close a request to run a task, unless the task still needs exactly that approval."""
    task = peer.home[TaskStore].get(_get_task_id(request))
    try:
        decision = permissions.find_missing_approval(peer, task, runs_here=_starts_here(peer, task))
        if decision is None:
            signed.close_approval(peer, request, "withdrawn", signed.NO_LONGER_NEEDED)
            assignee.release_held_task(peer, task)
        elif decision.verdict == "forbidden":
            signed.forbid_approval(peer, request, decision.rule)
        elif request.subject != name_approval(peer, task):
            signed.close_approval(peer, request, "withdrawn", "the task has changed")
            permissions.request_run_approval(peer, task, decision)
    except (HumanNeededError, UsageError) as error:
        signed.forbid_approval(peer, request, str(error))


def _starts_here(peer: LocalPeer, task: Task) -> bool:
    """Return whether a held task waits for a local attempt, and not only to be coordinated."""
    if task.state == "merging":
        return False
    if task.runs_here or peer.full_address(task.options.on) == peer.address:
        return True
    return _find_declining_worker(peer, task) == peer.name


def _find_declining_worker(peer: LocalPeer, task: Task) -> str | None:
    """Return the short name of the peer that declined or postponed a task's last attempt."""
    for attempt in peer.home[TaskStore].list_attempts(task)[-1:]:
        if attempt.outcome == "declined":
            return peer.short_name(attempt.worker or peer.address)
    return None


def _retry_declined_tasks(peer: LocalPeer) -> None:
    """End the delay of each declined task whose conditions have changed since the last tick."""
    home = peer.home
    current = {_LOCAL_CONDITIONS: _hash_conditions(peer)}
    for name, neighbour in home.neighbours.all().items():
        work = get_advertised_capacity(neighbour)
        current[name] = repr((work.revision, work.methods, work.engines, work.fault))
    capacity = json.loads(home.state.get(CAPACITY) or b"{}")
    current[peer.name] = repr([capacity.get(key) for key in ("methods", "engines", "fault")])
    previous = json.loads(home.state.get(WORK_CONDITIONS) or "{}")
    changed = {name for name in current if current[name] != previous.get(name)}
    if not changed:
        return
    with home.transaction(durable=False):
        home.state.put(WORK_CONDITIONS, json.dumps(current))
        if not previous:
            return  # The first tick has nothing to compare the conditions with.
        if _LOCAL_CONDITIONS in changed:
            home.state.put(WORK_REVISION, home.state.get(WORK_REVISION) + 1)
        for task in home[TaskStore].list_by_state(("waiting",)):
            is_delayed = task.is_coordinated_here and task.not_before_ms
            worker = _find_declining_worker(peer, task) if is_delayed else None
            # A worker that kept announcing repairs would make a stalled task look active.
            is_credible = count_fault_declines(peer, task)[1] <= _MAX_EARLY_FAULT_RETRIES
            has_changed = _LOCAL_CONDITIONS in changed or (worker in changed and is_credible)
            if worker and has_changed:
                home[TaskStore].update(task.row_id, not_before_ms=0)
        home[TaskStore].promote_due(peer.clock.wall_ms())


def _hash_conditions(peer: LocalPeer) -> str:
    """Hash the settings, documents, sandbox and approved hosts that attempts depend on."""
    settings = peer.settings
    state = peer.home.state
    authorization = get_authorization(peer)
    conditions = (
        (
            settings[WORK],
            settings[CUSTOM_ENGINES],
            settings[ACP_AGENTS],
            settings[CUSTOM_METHODS],
            settings[MODEL_API],
        ),
        (authorization.roster, authorization.policy.charters),
        (state.get(SANDBOX_PROBE) or "").partition(":")[2],  # Without the probe's time.
        [each.id for each in peer.home[ApprovalStore].select(kind="hosts", state="approved")],
    )
    return hashlib.sha256(ascii(conditions).encode()).hexdigest()
