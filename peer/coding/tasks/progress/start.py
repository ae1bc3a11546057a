"""Decide how far submitted work has progressed, and whether this machine may sleep.

`assess_start` takes every obstacle from `assess_progress`, and adds the steps of a start.
A coordinator verifies a queue's commits before the baseline, which therefore also confirms them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, get_args

from peer.bus.delivery.heartbeat_age import estimate_silence_ms
from peer.coding.forge.schedule import is_watching
from peer.coding.tasks.lifecycle.merge_state import is_baseline_due, is_paused_by_baseline
from peer.coding.tasks.lifecycle.states import OPEN_STATES, is_unaccepted
from peer.coding.tasks.progress.assess import (
    assess_tasks,
    has_unconfirmed_command,
    has_unsent_messages_for,
)
from peer.coding.tasks.progress.machines import (
    is_overdue,
    list_present,
    list_workers,
    reports_sandbox,
)
from peer.coding.tasks.progress.model import AbsenceCode, Progress
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import PLAN
from peer.coding.tasks.workspace.hints import list_task_hints
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import JsonModel, format_duration
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import find_home_peers, open_home_peer
from soma_protocol.records import record, replace

StoppedStage = Literal["baseline_failed", "failed", "blocked", "offline"]
PendingStage = Literal["sending", "unknown", "accepting", "baseline", "assigning"]
# Several tasks are at the first of these stages that applies to any of them.
Stage = Literal[StoppedStage, PendingStage, "local", "needs_user", "untried", "ready", "idle"]

_SUMMARIES: dict[Stage, str] = {
    "baseline_failed": "the initial check failed on {}",
    "failed": "a task has failed or was cancelled",
    "blocked": "the work cannot start yet",
    "offline": "{} is not available",
    "sending": "the work has not been sent to {} yet",
    "unknown": "the progress is unknown: {}",
    "accepting": "{} has not accepted the work yet",
    "baseline": "the initial check on {} has not finished yet",
    "assigning": "{} has not confirmed the start yet",
    "local": "keep this machine awake: {}",
    "needs_user": "the work on {} will need your answer or review",
    "untried": "{} has the work and continues on its own, but without an initial check",
    "ready": "{} has the work, so this machine may sleep",
    "idle": "no task is pending",
}


@record
class StartStatus(JsonModel):
    """The progress of submitted work towards running unattended.

    Attributes:
        stage: The least advanced stage of any of the tasks.
        summary: One sentence for the user, without untrusted text.
        detail: The reason why the work is at that stage, or "". It is untrusted.
        remedy: The suggested steps, one on each line, or "".
        task: The id of a task at that stage, or "".
        may_sleep: Whether other machines have all pending work, its baselines have passed, and
            none of it is known to wait for an approval or for this machine.
        standbys: The machines that can take over if the coordinator fails, in their order.
        standby_summary: The same as a clause, or "" if no other machine coordinates the work.
        budget_warning: A clause if several machines may coordinate work with a budget, or "".
    """

    stage: Stage
    summary: str
    detail: str = ""
    remedy: str = ""
    task: str = ""
    may_sleep: bool = False
    standbys: tuple[str, ...] = ()
    standby_summary: str = ""
    budget_warning: str = ""

    @property
    def is_pending(self) -> bool:
        """Whether a confirmation is expected without any action by the user."""
        return self.stage in get_args(PendingStage)

    @property
    def is_stopped(self) -> bool:
        """Whether the work is not expected to start as things are."""
        return self.stage in get_args(StoppedStage)


def assess_start(peer: LocalPeer, task_ids: Sequence[str] | None = None) -> StartStatus:
    """Return the status of some of the user's tasks, or by default of all pending work.

    `may_sleep` always takes all work of this home into account.
    """
    if task_ids is None:
        status = overall = _assess_home(peer)
    else:
        status = _combine_stages(peer, [*map(peer.home[TaskStore].get, task_ids)])
        overall = _assess_home(peer) if status.stage == "ready" else status
    if status.stage == "ready" and overall.is_pending:
        return overall  # A wait continues until earlier work is confirmed too.
    if status.stage == "ready" and overall.stage != "ready":
        advice = (
            overall.summary if overall.stage == "local" else "check `peer status` before you leave"
        )
        return replace(status, summary=f"this work is under way; for other work, {advice}")
    return replace(status, may_sleep=status.stage == "ready")


def has_passed_baseline(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task's repository has commands, and they passed on the user's commit."""
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or queue.state.baseline != "passed":
        return False
    return bool(queue.state.config.setup or queue.state.config.check)


def _make_status(
    stage: Stage, subject: str = "", detail: str = "", remedy: str = ""
) -> StartStatus:
    return StartStatus(stage, _SUMMARIES[stage].format(subject), detail, remedy)


def _assess_home(peer: LocalPeer) -> StartStatus:
    """Assess all work, except for recurring tasks and results that can wait for the morning."""
    if peer.home[TaskStore].has_active_task():
        return _make_status("local", "it runs or coordinates tasks")
    if is_watching(peer.home.db) and not peer.home.state.has(state_keys.HAS_LEFT):
        return _make_status("local", "it watches issues")
    tasks = [
        task
        for task in peer.home[TaskStore].list_by_state(OPEN_STATES)
        if task.is_own or task.is_coordinated_here
        if task.state not in ("scheduled", "needs_input", "review") or is_paused_by_baseline(task)
    ]
    tasks += [
        task
        for task in peer.home[TaskStore].list_own_replicas()
        if has_unconfirmed_command(task) or (is_unaccepted(task) and task.state == "failed")
    ]
    status = _combine_stages(peer, tasks)
    for name in find_home_peers(peer.home) if status.stage == "ready" else ():
        with open_home_peer(peer, peer.full_address(name)) as other:
            if other is not None and other.home[TaskStore].has_active_task():
                return _make_status("local", f"{name} has tasks here")
    return status


def _combine_stages(peer: LocalPeer, tasks: Sequence[Task]) -> StartStatus:
    # A retry or a rebase names one task, but it also resumes others.
    changing = {
        task.code.queue or task.plan
        for task in peer.home[TaskStore].list_own_replicas()
        if task.state == "submitted" or has_unconfirmed_command(task)
    } - {None}
    local_names = {peer.name, *find_home_peers(peer.home)}
    statuses = []
    tasks = _add_awaited_tasks(peer, tasks)
    results = assess_tasks(peer, tasks)
    for task in tasks:
        obstacle = _convert_obstacle(peer, task, results[task.id])
        is_outdated = (task.code.queue or task.plan) in changing and not is_unaccepted(task)
        if is_outdated or task.state == "submitted" or has_unconfirmed_command(task):
            status = _assess_delivery(peer, task, local_names, obstacle)
        elif task.state == "done":
            continue
        else:
            status = obstacle or _find_stage(peer, task, local_names)
        if status.is_stopped:
            remedy = "\n".join([*list_task_hints(peer, task), status.remedy])
            status = replace(status, remedy=remedy)
        statuses.append(replace(status, task=task.id))
    stages = get_args(Stage)
    status = min(
        statuses, key=lambda status: stages.index(status.stage), default=_make_status("idle")
    )
    standbys, summary = _describe_standbys(peer, tasks)
    warning = _describe_budget_risk(tasks)
    return replace(status, standbys=standbys, standby_summary=summary, budget_warning=warning)


def _describe_budget_risk(tasks: Sequence[Task]) -> str:
    """Return a warning if a standby or the submitter can take over a task with a budget, or ""."""
    shared = [task for task in tasks if task.is_replica and task.options.squad]

    if any(
        task.options.budget or task.options.plan_budget for task in shared if not task.is_finished
    ):
        return "if the machines lose contact, each side may spend the rest of the budget"
    return ""


def _add_awaited_tasks(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Return tasks with their predecessors and the tasks that hold up their baselines."""
    store = peer.home[TaskStore]
    pending = [*tasks]
    for queue in map(peer.home[MergeQueueStore].find, {task.code.queue for task in tasks}):
        if queue is not None and queue.state.baseline in ("pending", "failed"):
            pending += [
                other
                for other in store.list_by_queue(queue.id)
                if not other.is_finished
                if other.is_blocked or is_paused_by_baseline(other)
            ]
    visited: dict[int, Task] = {}
    for task in pending:  # The list grows.
        if task.row_id not in visited:
            visited[task.row_id] = task
            pending += [other for other in store.list_dependencies(task) if not other.is_finished]
    return [task for _, task in sorted(visited.items())]


def _assess_delivery(
    peer: LocalPeer, task: Task, local_names: set[str], obstacle: StartStatus | None
) -> StartStatus:
    """Explain why a coordinator has not confirmed a task or a command."""
    name = peer.short_name(task.coordinator or peer.address)
    if not get_authorization(peer).may_act:
        return _make_status("blocked", name, f"{peer.name} may not send it", "see `peer status`")
    if has_unsent_messages_for(peer, name):
        return _make_status("sending", name, remedy="run `peer tick` before you leave")
    if name in local_names:
        return _make_status("accepting", name, remedy=f"next: `peer tick --as {name}`")
    detail = ""
    if neighbour := peer.home.neighbours.all().get(name):
        age_s = estimate_silence_ms(neighbour, read_clock(peer.clock)) / 1000
        detail = f"last seen {format_duration(age_s)} ago"
    # Other obstacles come from a record that the pending change replaces.
    if obstacle and obstacle.stage in ("offline", "unknown"):
        return obstacle
    return _make_status("accepting", name, detail)


def _convert_obstacle(peer: LocalPeer, task: Task, progress: Progress) -> StartStatus | None:
    """Return the status of a task that has failed or is not known to progress, or else None."""
    name = progress.machine
    if progress.state == "finished":
        remedy = f"fix the cause, then run `peer task retry {task.id[:8]}`"
        return _make_status("failed", name, task.reason or task.state, remedy)
    # A predecessor has its own status, and another cluster confirms work only with its records.
    if progress.predecessor or progress.code in ("other_cluster", "unconfirmed"):
        return None
    if progress.code == "baseline_failed":
        return _make_status("baseline_failed", name, progress.detail, progress.remedy)
    if progress.state == "unknown":
        return _make_status("unknown", progress.reason, progress.detail, progress.remedy)
    if progress.code in get_args(AbsenceCode) and name != peer.name:
        return _make_status("offline", name, progress.explanation, progress.remedy)
    if progress.state == "stalled" or progress.code == "postponed":
        return _make_status("blocked", name, progress.detail or progress.reason, progress.remedy)
    return None


def _describe_standbys(peer: LocalPeer, tasks: Sequence[Task]) -> tuple[tuple[str, ...], str]:
    """Return the machines that could take over all delegated tasks, and a clause about them."""
    delegated = [task for task in tasks if task.is_replica and not task.is_finished]
    if not delegated:
        return (), ""
    first, *others = [list_present(peer, task.standbys) for task in delegated]
    names = tuple(name for name in first if all(name in other for other in others))
    coordinators = " or ".join(sorted({peer.short_name(task.coordinator) for task in delegated}))
    if names:
        return names, f"standby if {coordinators} fails: {', then '.join(names)}"
    scope = " for all of it" if first or any(others) else ""
    return (), f"no standby{scope}: if {coordinators} fails, the work waits for you"


def _find_stage(peer: LocalPeer, task: Task, local_names: set[str]) -> StartStatus:
    """Return the status of an accepted task that has no obstacle."""
    name = peer.short_name(task.coordinator or peer.address)
    queue = None if task.is_auxiliary else peer.home[MergeQueueStore].find(task.code.queue)
    baseline = queue.state.baseline if queue else "passed"
    if queue and task.state != "scheduled":
        is_due = baseline in ("pending", "failed") and (task.is_replica or is_baseline_due(queue))
        # A dependent task's own check is tried only after its predecessors.
        is_next = task.state == "waiting" and not task.open_dependencies
        if is_due or (is_next and task.code.needs_baseline):
            return _make_status("baseline", name, task.reason)
    if task.state == "running" and task.reason_code == "start_unconfirmed":
        return _make_status("assigning", peer.short_name(task.assignee or peer.address))
    if role := _describe_local_role(peer, task, local_names):
        return _make_status("local", role)
    if is_overdue(peer, name):
        return _make_status("unknown", f"the heartbeat of {name} is overdue")
    if task.state in ("needs_input", "review") or task.method == PLAN:
        return _make_status("needs_user", name)
    if task.origin.is_handoff and baseline == "skipped":  # Unfinished work has no baseline.
        return _assess_handoff(peer, name)
    return _make_status("untried" if baseline == "skipped" else "ready", name)


def _assess_handoff(peer: LocalPeer, name: str) -> StartStatus:
    """Return the status of a handoff that the peer `name` has accepted."""
    if reports_sandbox(peer, name):
        return _make_status("ready", name)
    detail = f"{name} has not reported a working sandbox, so the task may fail"
    return _make_status("untried", name, detail, f"run `peer doctor --fix` on {name}")


def _describe_local_role(peer: LocalPeer, task: Task, local_names: set[str]) -> str:
    """Explain why a task needs this machine, or return ""."""
    if not task.options.is_remote:
        return "the work runs here"
    if peer.short_name(task.coordinator or peer.address) in local_names:
        return "it is the coordinator, which assigns the work"
    if local_names.intersection([*list_workers(peer, task), peer.short_name(task.assignee or "")]):
        return "it is one of the workers"
    if peer.short_name(task.options.reviewer) in local_names:
        return "it is the reviewer"
    return ""
