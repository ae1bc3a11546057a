"""Decide whether a task can progress, and why not (PROGRESS-1).

Every interface takes the answer from `assess_progress`, on a submitter, a coordinator or a worker.
It reads only the home and changes nothing, so the caller ticks first. A cause that the system is
expected to remove by itself, such as a silent worker that another can replace, yields `unknown`
for a limited time, and `stalled` after that.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.bus.delivery.heartbeat_age import estimate_silence_ms
from peer.coding.tasks.lifecycle import baselines, faults, leases
from peer.coding.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.lifecycle.review_records import list_reviews
from peer.coding.tasks.progress import machines
from peer.coding.tasks.progress.model import Progress
from peer.coding.tasks.state_keys import COMMITS_MISSING
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.slots import list_worker_slots
from peer.coding.tasks.storage.standby import StandbyEntry
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.storage.transfers import name_queue_subject
from peer.coding.tasks.storage.worker_files import WAITING_LOCK, name_merge_lock, slot_lock_name
from peer.coding.tasks.wire.tasks import ReasonCode
from peer.home import lock
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import format_duration
from soma_protocol.records import replace

_MIN_REPLY_MS = 10 * 60_000  # A submission can include a large repository.
_WORKER_START_MS = 60_000
_BLOCKING_REASONS: dict[ReasonCode, str] = {
    "access_needed": "an approval is missing",
    "check_access_needed": "the check needs an approval",
    "check_blocked": "the check cannot run",
    "engines_paused": "every suitable agent is paused",
    "login_missing": "a login is missing",
    "engine_missing": "the engine is not available",
    "daily_budget": "a budget is used up",
}
_PROGRESSING = Progress("progressing")
_SEVERITY_ORDER = ("stalled", "unknown", "needs_user", "progressing", "finished")


def assess_progress(peer: LocalPeer, task: Task) -> Progress:
    """Return whether a task continues without its user, or else the cause, machine and remedy."""
    return assess_tasks(peer, [task])[task.id]


def assess_tasks(peer: LocalPeer, tasks: Sequence[Task]) -> dict[str, Progress]:
    """Return `assess_progress` by task ID, and examine each common predecessor only once."""
    results: dict[str, Progress] = {}
    awaited: dict[str, list[Task]] = {}
    stack = [(task, False) for task in tasks]  # A plan can be deeper than Python's stack.
    while stack:
        task, is_expanded = stack.pop()
        if is_expanded:
            inherited = [
                replace(progress, predecessor=progress.predecessor or other.id)
                for other in awaited[task.id]
                if (progress := results[other.id]).state not in ("progressing", "finished")
            ]
            results[task.id] = _select_worst([results[task.id], *inherited])
        elif task.id not in results:
            results[task.id] = _assess_alone(peer, task)
            awaited[task.id] = _list_awaited_tasks(peer, task)
            stack += [(task, True), *((other, False) for other in awaited[task.id])]
    return results


def assess_standby_entry(peer: LocalPeer, entry: StandbyEntry) -> Progress | None:
    """Return why the coordinator that this standby watches is not known to work, or None."""
    owner = entry.succession.find_owner(entry.term)
    if owner is None or owner == peer.address:
        return None
    if peer.home.problems.get_outage():
        return machines.describe_outage(peer, "unknown")
    absence = machines.find_absence(peer, peer.short_name(owner), entry.submitter)
    ranks = entry.succession.list_ranks(entry.term)[1:]
    return absence and _expect_failover(peer, absence, [rank.address for rank in ranks])


def has_unconfirmed_command(task: Task) -> bool:
    """Return whether a task's coordinator has yet to confirm a command of the user."""
    return any(command.action != "merged" for command in task.pending_commands)


def has_unsent_messages_for(peer: LocalPeer, name: str) -> bool:
    """Return whether a submission or another message for a peer is not in the shared folder yet."""
    address = peer.full_address(name)
    return bool(
        any(
            recipient == address
            for _, recipient in peer.home[TaskSyncStore].list_unsent_submissions()
        )
        or peer.home.sent.list_waiting(address, 1)
        or any(page.delivered_at is None for page in peer.home.sent.list_open_pages(address))
    )


def lacks_commits(peer: LocalPeer, task: Task) -> bool:
    """Return whether the last attempt to verify an unmerged task's commits did not find them."""
    if not task.code.queue or task.is_merged or not (task.code.landed or task.state == "review"):
        return False
    keys = COMMITS_MISSING
    return peer.home.state.has(keys[task.id], keys[name_queue_subject(task.code.queue)])


def _select_worst(candidates: Sequence[Progress]) -> Progress:
    return min(candidates, key=lambda progress: _SEVERITY_ORDER.index(progress.state))


def _list_awaited_tasks(peer: LocalPeer, task: Task) -> list[Task]:
    """Return the unfinished predecessors and reviews for which a task waits."""
    others: list[Task] = []
    if task.state == "reviewing":
        others += list_reviews(peer, task)
    elif task.state in ("waiting", "merging"):
        others += peer.home[TaskStore].list_dependencies(task)
    return [other for other in others if not other.is_finished and other.id != task.id]


def _assess_alone(peer: LocalPeer, task: Task) -> Progress:
    """Assess a task as if it had no predecessors."""
    if task.state == "submitted" or has_unconfirmed_command(task):
        delivery = _find_coordinator_obstacle(peer, task) or _assess_delivery(peer, task)
        if task.state == "running" and task.assignee and not delivery.is_troubled:
            return _find_assignee_obstacle(peer, task) or delivery
        return delivery
    name = peer.short_name(task.coordinator or peer.address)
    if task.state in ("done", "review") and task.is_own and lacks_commits(peer, task):
        reason = f"the commits have not arrived from {name}"
        absence = machines.find_absence(peer, name)
        if absence and absence.state == "stalled":
            return replace(absence, code="commits_missing", reason=f"{reason}; {absence.reason}")
        remedy = "they were requested again; check later with `peer status report`"
        return Progress("unknown", "commits_missing", name, reason, remedy)
    if task.is_finished:
        reason = f"{name} has not reported on it to {peer.name}"
        return (
            Progress("unknown", "moved", name, reason) if task.has_moved else Progress("finished")
        )
    if is_paused_by_baseline(task):
        remedy = baselines.describe_remedy(peer, task)
        reason = f"the initial check failed on {name}"
        return Progress("needs_user", "baseline_failed", name, reason, remedy, task.reason)
    if task.state in ("needs_input", "review"):
        return Progress("needs_user", reason="it waits for you", remedy=_suggest_show(task))
    return _select_worst([*filter(None, _list_obstacles(peer, task)), _PROGRESSING])


def _list_obstacles(peer: LocalPeer, task: Task) -> Iterator[Progress | None]:
    """Yield the result of each examination of an active task, the most fundamental first."""
    yield (obstacle := _find_coordinator_obstacle(peer, task))
    yield _find_recorded_obstacle(peer, task)
    yield _find_local_obstacle(peer, task)
    if obstacle is not None:  # The record and the other heartbeats may be out of date.
        return
    yield _find_budget_obstacle(peer, task)
    if task.state == "reviewing" and task.options.reviewer:
        yield machines.find_absence(peer, peer.short_name(task.options.reviewer), task.submitter)
    elif task.options.is_remote and not task.runs_here:
        if task.state == "running" and task.assignee:
            yield _find_assignee_obstacle(peer, task)
        elif task.state in ("waiting", "open"):
            yield _find_missing_worker(peer, task) or _find_missed_assignment(peer, task)


def _suggest_show(task: Task) -> str:
    return f"see `peer task show {task.id[:8]}`"


def _measure_silence_ms(peer: LocalPeer, name: str) -> int:
    neighbour = peer.home.neighbours.all().get(name)
    return estimate_silence_ms(neighbour, read_clock(peer.clock)) if neighbour else 0


def _find_coordinator_obstacle(peer: LocalPeer, task: Task) -> Progress | None:
    name = peer.short_name(task.coordinator or peer.address)
    absence = machines.find_absence(peer, name, task.submitter)
    if absence and absence.code == "halted":
        return absence
    if task.options.is_remote and (lost := machines.find_lost_contact(peer, task)):
        return lost
    if absence is None or task.is_coordinated_here or absence.state == "unknown":
        return absence
    if absence.code == "not_worker" and task.state != "submitted":
        return None  # It still coordinates the tasks that it has accepted.
    absence = _expect_failover(peer, absence, task.standbys)
    if task.is_foreign or absence.code == "failover":
        return absence
    others = (other for other in machines.list_workers(peer, task) if other != name)
    target = next((other for other in others if not machines.find_absence(peer, other)), peer.name)
    move = f"or move the work: `peer task move --from {name} --to {target}`"
    return replace(absence, remedy=f"{absence.remedy}\n{move}")


def _expect_failover(peer: LocalPeer, absence: Progress, standbys: Sequence[str]) -> Progress:
    """Soften a coordinator's absence for as long as a running standby may need to take over."""
    names = machines.list_present(peer, standbys)
    if not names or absence.state != "stalled" or absence.code not in ("silent", "removed"):
        return absence
    lease_ms = leases.coordinator_lease_ms(peer, peer.full_address(absence.machine))
    if _measure_silence_ms(peer, absence.machine) > lease_ms * len(standbys) + _MIN_REPLY_MS:
        return absence
    remedy = f"{names[0]} should take over shortly; check with `peer status`"
    return replace(absence, state="unknown", code="failover", remedy=remedy)


def _is_reply_overdue(peer: LocalPeer, task: Task, since_ms: int) -> bool:
    """Return whether a task's coordinator had ample time between `since_ms` and the last tick."""
    lease_ms = leases.coordinator_lease_ms(peer, task.coordinator or peer.address)
    return peer.home.state.get(state_keys.LAST_WALL_MS) - since_ms > max(lease_ms, _MIN_REPLY_MS)


def _assess_delivery(peer: LocalPeer, task: Task) -> Progress:
    """Assess a submission or a command that a running coordinator has not confirmed."""
    name = peer.short_name(task.coordinator or peer.address)
    subject = "the work" if task.state == "submitted" else "your command"
    since_ms = task.since_ms if task.state == "submitted" else task.pending_commands[-1].at
    if has_unsent_messages_for(peer, name):
        reason = f"{subject} has not been sent to {name}"
        progress = Progress("progressing", "unsent", peer.name, reason, "run `peer tick`")
    else:
        reason = f"{name} has not confirmed {subject}"
        remedy = f"run `peer doctor` on {name}"
        progress = Progress("progressing", "unconfirmed", name, reason, remedy)
    if not _is_reply_overdue(peer, task, since_ms):
        return progress
    # This machine may have slept before it could send the message.
    pages = peer.home.sent.list_open_pages(task.coordinator)
    is_ignored = any(
        page.delivered_at and _is_reply_overdue(peer, task, page.delivered_at) for page in pages
    )
    return replace(progress, state="stalled" if is_ignored else "unknown")


def _find_recorded_obstacle(peer: LocalPeer, task: Task) -> Progress | None:
    """Return the obstacle that a task's coordinator or worker has given as its reason."""
    name = peer.short_name(task.assignee or task.coordinator or peer.address)
    code = task.reason_code
    is_held = task.awaiting_approval or peer.home[TaskStore].is_held_by_assignee(task)
    if is_held and not task.is_awaiting_access:
        reason = "a steward's approval is missing"
        remedy = "see `peer approve`"
        return Progress("stalled", "approval", name, reason, remedy, task.reason)
    remedy = f"the task stays queued; {_suggest_show(task)}"
    if code == "engine_missing" and (empty := machines.describe_empty_pool(peer, task.options)):
        return replace(empty, detail=task.reason)
    if code in _BLOCKING_REASONS and (is_held or task.state != "running"):
        attempts = peer.home[TaskStore].list_attempts(task)
        if attempts and attempts[-1].outcome == "declined" and not task.is_blocked:
            name = peer.short_name(attempts[-1].worker or peer.address)
        detail = task.reason.removeprefix("blocked: ")
        return Progress("stalled", code, name, _BLOCKING_REASONS[code], remedy, detail)
    worker, declines = faults.count_fault_declines(peer, task)
    if declines > 1:  # The worker's heartbeat may not show the fault.
        reason, remedy = f"{worker} keeps failing", f"run `peer doctor` on {worker}"
        return Progress("stalled", "fault", worker, reason, remedy, task.reason)
    is_delayed = task.state == "waiting" and task.not_before_ms > peer.clock.wall_ms()
    if code == "machine_fault" and is_delayed:
        return Progress("stalled", "fault", "", "a machine keeps failing", remedy, task.reason)
    is_postponed = task.state == "waiting" and task.reason and not task.open_dependencies
    # The merge queue keeps trying, as it does while commits are on their way.
    is_postponed = is_postponed and not (task.code.needs_baseline and not task.interruptions)
    if is_postponed and code != "result_sent":
        return Progress(
            "progressing", "postponed", name, "it is retried later", remedy, task.reason
        )
    return None


def _find_budget_obstacle(peer: LocalPeer, task: Task) -> Progress | None:
    if task.state not in ("waiting", "open") or not uses_agent(peer, task.method):
        return None
    from peer.coding.tasks.budgets.limits import find_exhausted_budget

    stall = Progress("stalled", "budget", "", "a budget is used up", "see `peer status spend`")
    if task.is_replica:
        return None
    budget = None if task.open_dependencies else find_exhausted_budget(peer, task)
    # Other budgets fail the task, and a reserved amount returns when its attempt ends.
    if budget and budget.refills and budget.remaining + budget.reserved <= 0:
        return replace(stall, code=budget.reason_code or "budget", detail=budget.exhausted_reason)
    return None


def _find_local_obstacle(peer: LocalPeer, task: Task) -> Progress | None:
    """Return why this machine's worker process or scheduler does not do its part, or None."""
    if task.is_replica and not task.runs_here:
        return None
    now_ms = peer.clock.wall_ms()
    is_shared = task.options.is_remote or task.state == "reviewing"
    is_unattended = _lacks_worker_process(peer, task)
    if not (is_shared or is_unattended):
        return None
    tick_ms = peer.home.state.get(state_keys.LAST_WALL_MS) or task.added_at
    if now_ms - max(tick_ms, task.added_at) > leases.lease_duration_ms(peer, None):
        reason = f"{peer.name} has not ticked for {format_duration((now_ms - tick_ms) / 1000)}"
        remedy = "run `peer tick`, and check the schedule with `peer doctor`"
        return Progress("stalled", "no_tick", peer.name, reason, remedy)
    is_due = task.state in ("open", "merging") or (
        task.state == "waiting" and task.code.needs_baseline and not task.open_dependencies
    )
    is_late = is_due and now_ms - max(task.since_ms, task.not_before_ms) > _WORKER_START_MS
    if is_unattended and (task.state == "running" or is_late):
        reason = f"the worker process on {peer.name} is not running"
        remedy = "the next tick starts it; run `peer tick` to do that now"
        return Progress("unknown", "worker_dead", peer.name, reason, remedy)
    return None


def _lacks_worker_process(peer: LocalPeer, task: Task) -> bool:
    if peer.folder is None or not (task.runs_here or task.state == "merging"):
        return False
    if task.state == "running":
        return not lock.is_held(peer.folder, slot_lock_name(task.slot or 0))
    names = [WAITING_LOCK, name_merge_lock(task.code.queue or task.id)]
    names += map(slot_lock_name, list_worker_slots(peer))
    return not any(lock.is_held(peer.folder, name) for name in names)


def _find_assignee_obstacle(peer: LocalPeer, task: Task) -> Progress | None:
    name = peer.short_name(task.assignee or "")
    absence = machines.find_absence(peer, name, task.submitter)
    if absence is None or absence.code == "not_worker":  # It finishes the tasks that it has.
        return None
    if not task.options.on and machines.is_departed_worker(peer, name):
        remedy = "the task returns to the queue"
        return _find_missing_worker(peer, task) or replace(absence, state="unknown", remedy=remedy)
    if absence.state == "unknown" or _find_missing_worker(peer, task):
        return absence
    lease_ms = leases.coordinator_lease_ms(peer, task.assignee or "")
    if _measure_silence_ms(peer, name) > lease_ms + leases.MIN_OFFLINE_WORK_MS:
        return absence
    return replace(absence, state="unknown", remedy="another machine takes over if that lasts")


def _find_missing_worker(peer: LocalPeer, task: Task) -> Progress | None:
    """Return why none of the possible workers of a remote task can run it, or None."""
    # A peer that is named gets the task whatever its labels are.
    options = replace(task.options, labels=()) if task.options.on else task.options
    stall = Progress("stalled", "no_worker", "", "no machine can run it", "see `peer member list`")
    obstacles = []
    names = machines.list_workers(peer, task)
    pool_obstacle = machines.describe_empty_pool(peer, options)
    for name in sorted(names, key=lambda name: name == peer.name):
        if not options.on and machines.is_departed_worker(peer, name):
            continue
        if absence := machines.find_absence(peer, name, task.submitter):
            obstacles.append(absence)
        elif options.on and not (uses_agent(peer, task.method) or task.interruptions):
            return None  # It may have a method that it has not advertised.
        elif lack := machines.describe_unsuitability(
            peer, name, task.method, options, task.submitter
        ):
            remedy = f"run `peer agent engines` on {name}"
            obstacles.append(replace(stall, machine=name, remedy=remedy, detail=lack))
        else:
            return None
    obstacles += filter(None, [pool_obstacle])
    if not obstacles:
        return stall
    # The machine that is likeliest to help comes first.
    first, *others = sorted(
        obstacles, key=lambda obstacle: (obstacle.state != "unknown", obstacle.code == "no_worker")
    )
    details = [other.detail if other.code == "no_worker" else other.reason for other in others[:4]]
    return replace(first, detail="; ".join(filter(None, [first.detail, *details])))


def _find_missed_assignment(peer: LocalPeer, task: Task) -> Progress | None:
    """Notice a ready task that stays unassigned for no known cause while all workers are idle."""
    if task.state != "open" or not _is_reply_overdue(peer, task, task.since_ms):
        return None
    if peer.home[TaskStore].list_by_state(("running", "merging"), limit=1):
        return None
    neighbours = map(peer.home.neighbours.all().get, machines.list_workers(peer, task))
    if any(neighbour and neighbour.lifecycle == "busy" for neighbour in neighbours):
        return None
    name = peer.short_name(task.coordinator or peer.address)
    reason = f"{name} has not started the work, although no worker is busy"
    return Progress("unknown", "unassigned", name, reason, f"run `peer status` on {name}")
