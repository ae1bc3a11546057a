"""Decide how far submitted work has progressed, and whether this machine may sleep.

Every interface takes both from `assess_start`. It reads only the home, so the caller ticks first.
A coordinator verifies a queue's commits before the baseline, which therefore also confirms them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, get_args

from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel, format_duration
from peer.governance.authorization import get_authorization
from peer.governance.home_peers import find_home_peers, open_home_peer
from peer.storage.tasks.rows import Task
from peer.tasks.budgets.cluster import find_exhausted_reason
from peer.tasks.dispatch.engine_offers import list_possible_workers
from peer.tasks.lifecycle import baselines
from peer.tasks.lifecycle.merge_state import is_baseline_due, is_paused_by_baseline
from peer.tasks.lifecycle.methods import uses_agent
from peer.tasks.lifecycle.transitions import OPEN_STATES
from peer.tasks.policy.workers import accepts_tasks
from peer.tasks.submission.destination import describe_absence, describe_unsuitability
from peer.tasks.submission.request import NewTask
from peer.tasks.tool_servers import offers
from peer.tasks.transfer.allowances import lacks_allowance
from peer.tasks.transfer.submissions import is_unaccepted
from peer.tasks.workspace.hints import list_task_hints
from soma_protocol.records import record, replace
from soma_protocol.tasks import PLAN, ReasonCode

StoppedStage = Literal["baseline_failed", "failed", "blocked", "offline"]
PendingStage = Literal["sending", "accepting", "baseline", "assigning"]
# Several tasks are at the first of these stages that applies to any of them.
Stage = Literal[
    StoppedStage, PendingStage, "local", "needs_user", "repairing", "untried", "ready", "idle"
]

_SUMMARIES: dict[Stage, str] = {
    "baseline_failed": "the baseline failed on {}",
    "failed": "a task has failed or was cancelled",
    "blocked": "the work cannot start yet",
    "offline": "{} is not available",
    "sending": "the work has not been sent to {} yet",
    "accepting": "{} has not accepted the work yet",
    "baseline": "the baseline on {} has not passed yet",
    "assigning": "{} has not confirmed the start yet",
    "local": "keep this machine awake: {}",
    "needs_user": "the work on {} will need your answer or review",
    "repairing": "{} runs the repair, and then the other tasks if the check passes",
    "untried": "{} has the work and continues on its own, but without a baseline",
    "ready": "{} has the work, so this machine may sleep",
    "idle": "no task is pending",
}
_BLOCKING_CODES: tuple[ReasonCode, ...] = (
    "access_needed",
    "check_access_needed",
    "check_blocked",
    "engines_paused",
    "login_missing",
    "engine_missing",
    "tools_missing",
    "cluster_budget",
    "daily_budget",
)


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
    """

    stage: Stage
    summary: str
    detail: str = ""
    remedy: str = ""
    task: str = ""
    may_sleep: bool = False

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
        status = _assess_tasks(peer, [*map(peer.home.tasks.get, task_ids)])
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
    queue = peer.home.merge_queues.find(task.code.queue)
    if queue is None or queue.state.baseline != "passed":
        return False
    return bool(queue.state.config.setup or queue.state.config.check)


def has_unsent_messages_for(peer: LocalPeer, name: str) -> bool:
    """Return whether a submission or another message for a peer is not in the shared folder yet."""
    address = peer.full_address(name)
    return bool(
        any(recipient == address for _, recipient in peer.home.task_sync.list_unsent_submissions())
        or peer.home.sent.list_waiting(address, 1)
        or any(page.delivered_at is None for page in peer.home.sent.list_open_pages(address))
    )


def _make_status(
    stage: Stage, subject: str = "", detail: str = "", remedy: str = ""
) -> StartStatus:
    return StartStatus(stage, _SUMMARIES[stage].format(subject), detail, remedy)


def _assess_home(peer: LocalPeer) -> StartStatus:
    """Assess all work, except for recurring tasks and results that can wait for the morning."""
    if peer.home.tasks.has_active_task():
        return _make_status("local", "it runs or coordinates tasks")
    tasks = [
        task
        for task in peer.home.tasks.list_by_state(OPEN_STATES)
        if task.is_own or task.is_coordinated_here
        if task.state not in ("scheduled", "needs_input", "review") or is_paused_by_baseline(task)
    ]
    tasks += [
        task
        for task in peer.home.tasks.list_own_replicas()
        if _has_unconfirmed_command(task) or (is_unaccepted(task) and task.state == "failed")
    ]
    status = _assess_tasks(peer, tasks)
    for name in find_home_peers(peer.home) if status.stage == "ready" else ():
        with open_home_peer(peer, peer.full_address(name)) as other:
            if other is not None and other.home.tasks.has_active_task():
                return _make_status("local", f"{name} has tasks here")
    return status


def _assess_tasks(peer: LocalPeer, tasks: Sequence[Task]) -> StartStatus:
    # A retry, a rebase or a repair names one task, but it also resumes others.
    changing = {
        task.code.queue or task.plan
        for task in peer.home.tasks.list_own_replicas()
        if task.state == "submitted" or _has_unconfirmed_command(task)
    } - {None}
    local_names = {peer.name, *find_home_peers(peer.home)}
    statuses = []
    for task in _add_awaited_tasks(peer, tasks):
        is_outdated = (task.code.queue or task.plan) in changing and not is_unaccepted(task)
        if is_outdated or task.state == "submitted" or _has_unconfirmed_command(task):
            status = _assess_delivery(peer, task, local_names)
        elif task.state == "done" or (task.state == "cancelled" and task.origin.is_repair):
            continue
        else:
            status = _find_obstacle(peer, task) or _assess_progress(peer, task, local_names)
        if status.is_stopped:
            remedy = "\n".join([*list_task_hints(peer, task), status.remedy])
            status = replace(status, remedy=remedy)
        statuses.append(replace(status, task=task.id))
    stages = get_args(Stage)
    return min(
        statuses, key=lambda status: stages.index(status.stage), default=_make_status("idle")
    )


def _add_awaited_tasks(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Return tasks with their predecessors and the tasks that hold up their baselines."""
    store = peer.home.tasks
    pending = [*tasks]
    for queue in map(peer.home.merge_queues.find, {task.code.queue for task in tasks}):
        if queue is not None and queue.state.baseline in ("pending", "failed", "repairing"):
            pending += [
                other
                for other in store.list_by_queue(queue.id)
                if not other.is_finished
                if other.origin.is_repair or other.is_blocked or is_paused_by_baseline(other)
            ]
    visited: dict[int, Task] = {}
    for task in pending:  # The list grows.
        if task.row_id not in visited:
            visited[task.row_id] = task
            pending += [other for other in store.list_dependencies(task) if not other.is_finished]
    return [task for _, task in sorted(visited.items())]


def _has_unconfirmed_command(task: Task) -> bool:
    return any(command.action != "merged" for command in task.pending_commands)


def _assess_delivery(peer: LocalPeer, task: Task, local_names: set[str]) -> StartStatus:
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
        age_s = max(peer.clock.wall_ms() - neighbour.at, 0) / 1000
        detail = f"last seen {format_duration(age_s)} ago"
    return _find_absence(peer, name) or _make_status("accepting", name, detail)


def _find_absence(peer: LocalPeer, name: str) -> StartStatus | None:
    # The heartbeats of another cluster are unknown here.
    if name == peer.name or "@" in name or not (reason := describe_absence(peer, name)):
        return None
    remedy = f"run `peer doctor` on {name}, or `peer task move --from {name} --to {peer.name}` here"
    return _make_status("offline", name, reason, remedy)


def _find_obstacle(peer: LocalPeer, task: Task) -> StartStatus | None:
    """Return the status of a task that has failed or cannot start, and otherwise None."""
    name = peer.short_name(task.coordinator or peer.address)
    short_id = task.id[:8]
    if task.is_finished:
        remedy = f"fix the cause, then run `peer task retry {short_id}`"
        return _make_status("failed", name, task.reason or task.state, remedy)
    if is_paused_by_baseline(task):
        remedy = baselines.describe_remedy(peer, task)
        return _make_status("baseline_failed", name, task.reason, remedy)
    is_held = task.awaiting_approval or peer.home.tasks.is_held_by_assignee(task)
    if is_held and not task.is_awaiting_access:
        reason = task.reason or "it needs a steward's approval"
        return _make_status("blocked", name, reason, "see `peer steward approvals`")
    is_postponed = task.state == "waiting" and task.reason and not task.open_dependencies
    # The merge queue keeps trying, as it does while commits are on their way.
    is_postponed = is_postponed and not (task.code.needs_baseline and not task.interruptions)
    is_blocked = task.state != "running" and task.reason_code in _BLOCKING_CODES
    if is_held or is_blocked or (is_postponed and task.reason_code != "result_sent"):
        remedy = f"the task stays queued; see `peer task show {short_id}`"
        return _make_status("blocked", name, task.reason, remedy)
    if task.is_coordinated_here and get_authorization(peer).halts:
        return _make_status("blocked", name, f"{name} is halted", "a steward can run `peer resume`")
    return _find_absence(peer, name) or _find_missing_worker(peer, task)


def _list_workers(peer: LocalPeer, task: Task) -> list[str]:
    """Return the short names of the peers to which a remote task may be assigned."""
    options = task.options
    return [
        name
        for name in list_possible_workers(peer, options)
        if options.on or accepts_tasks(peer, name)
        if options.on or options.on_submitter or name != peer.name or task.is_coordinated_here
    ]


def _find_missing_worker(peer: LocalPeer, task: Task) -> StartStatus | None:
    """Return the status of a remote task that no peer can run, by their last heartbeats."""
    if not task.options.is_remote or task.state not in ("waiting", "open", "running"):
        return None
    names = _list_workers(peer, task)
    if peer.name in names or any("@" in name for name in names):
        return None
    present = [name for name in names if not describe_absence(peer, name)]
    if not present:
        reason = "; ".join(describe_absence(peer, name) for name in names)
        return _make_status("offline", "a worker", reason, "see `peer member list`")
    if not uses_agent(peer, task.method):
        return None
    if task.state != "running" and (reason := find_exhausted_reason(peer)):
        return _make_status("blocked", "", reason, "see `peer status spend`")
    # A peer that is named gets the task whatever its labels are.
    options = replace(task.options, labels=()) if task.options.on else task.options
    request = NewTask(task.text, task.method, options)
    reasons = [describe_unsuitability(peer, name, request, task.origin) for name in present]
    if not all(reasons):
        return None
    return _make_status("blocked", "", "; ".join(reasons), f"run `peer agent list` on {present[0]}")


def _assess_progress(peer: LocalPeer, task: Task, local_names: set[str]) -> StartStatus:
    """Return the status of an accepted task that has no obstacle."""
    name = peer.short_name(task.coordinator or peer.address)
    queue = None if task.discards_changes else peer.home.merge_queues.find(task.code.queue)
    baseline = queue.state.baseline if queue else "passed"
    if queue and baseline == "repairing" and not baselines.find_active_repair(peer, queue.id):
        baseline = "pending"
    if queue and baseline != "repairing" and task.state != "scheduled":
        is_due = baseline in ("pending", "failed") and (task.is_replica or is_baseline_due(queue))
        # A dependent task's own check is tried only after its predecessors.
        is_next = task.state == "waiting" and not task.open_dependencies
        if is_due or (is_next and task.code.needs_baseline):
            return _make_status("baseline", name, task.reason)
    if task.state == "running" and task.reason_code == "start_unconfirmed":
        return _make_status("assigning", peer.short_name(task.assignee or peer.address))
    if _has_untried_servers(peer, task):
        return _make_status("assigning", name, "its MCP servers have not started")
    if role := _describe_local_role(peer, task, local_names):
        return _make_status("local", role)
    if task.state in ("needs_input", "review") or task.method == PLAN:
        return _make_status("needs_user", name)
    stages: dict[str, Stage] = {"repairing": "repairing", "skipped": "untried"}
    return _make_status(stages.get(baseline, "ready"), name)


def _has_untried_servers(peer: LocalPeer, task: Task) -> bool:
    """Return whether a queued task's MCP servers are unapproved or about to be started."""
    if task.state not in ("open", "waiting") or not (keys := offers.list_needed_keys(peer, task)):
        return False
    if task.open_dependencies and not task.options.is_remote:
        return False
    running = peer.home.tasks.list_by_state(("running",))
    for other in running:
        is_alike = offers.list_needed_keys(peer, other) == keys
        if is_alike and other.options.on == task.options.on and not other.reason_code:
            return False
    workers = _list_workers(peer, task) if task.options.is_remote else [peer.name]
    is_delayed = task.state == "waiting" and (task.open_dependencies or task.not_before_ms)
    is_next = not (is_delayed or running)
    return is_next or not offers.select_equipped_members(peer, task, workers)


def _describe_local_role(peer: LocalPeer, task: Task, local_names: set[str]) -> str:
    """Explain why a task needs this machine, or return ""."""
    if not task.options.is_remote:
        return "the work runs here"
    if peer.short_name(task.coordinator or peer.address) in local_names:
        return "it is the coordinator, which assigns the work"
    if local_names.intersection([*_list_workers(peer, task), peer.short_name(task.assignee or "")]):
        return "it is one of the workers"
    if peer.short_name(task.options.reviewer) in local_names:
        return "it is the reviewer"
    if lacks_allowance(peer, task):
        return "the work waits for the charter's budget to recover"
    return ""
