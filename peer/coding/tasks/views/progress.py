"""Summarize the tasks that cannot progress, and the incidents that tasks have been through."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.lifecycle.states import ACTIVE_STATES
from peer.coding.tasks.policy.notifiers import may_notify
from peer.coding.tasks.progress.assess import (
    assess_standby_entry,
    assess_tasks,
    has_unconfirmed_command,
    lacks_commits,
)
from peer.coding.tasks.progress.model import Progress
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyEntry, StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_timestamp, one_line
from peer.interfaces.views.models import make_action_item
from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol.records import replace

# By progress code, the kinds of action items that already tell the user about the cause.
_EXPLAINING_KINDS: dict[str, tuple[str, ...]] = {
    "approval": ("approval",),
    "stopped_here": ("stopped", "paused"),
}
# The same, if the cause is on this machine.
_LOCAL_KINDS: dict[str, tuple[str, ...]] = {
    "access_needed": ("approval",),
    "check_access_needed": ("approval",),
    "check_blocked": ("no_sandbox",),
    "engines_paused": ("engine_cooldown", "missing_login"),
    "fault": ("machine_fault",),
    "halted": ("stopped",),
    "login_missing": ("missing_login",),
}
# A person has chosen these limits, so they are not worth a notification.
_INTENDED_CODES = ("halted", "daily_budget")


def list_pending_tasks(peer: LocalPeer) -> list[Task]:
    """Return the tasks that this peer has submitted or coordinates, and that could be stalled."""
    store = peer.home[TaskStore]
    active = store.list_by_state(ACTIVE_STATES)
    tasks = [task for task in reversed(active) if task.is_own or task.is_coordinated_here]
    tasks += [
        task
        for task in store.list_open_replicas()
        if task.is_own and (has_unconfirmed_command(task) or lacks_commits(peer, task))
    ]
    return list({task.id: task for task in tasks}.values())


def list_progress_items(
    peer: LocalPeer, tasks: Sequence[Task], others: Sequence[ActionItem] = ()
) -> Iterator[ActionItem]:
    """Yield one item for each cause that stalls tasks or hides their progress.

    Args:
        peer: The local peer.
        tasks: The tasks to assess.
        others: Action items that the user also sees. Their causes are not repeated.
    """
    results = assess_tasks(peer, tasks)
    groups: dict[tuple[str, str, str], list[Task]] = {}
    for task in tasks:
        progress = results[task.id]
        if progress.is_troubled and not _is_explained(peer, progress, others):
            groups.setdefault((progress.state, progress.code, progress.machine), []).append(task)
    for _, group in sorted(groups.items()):
        ids = [task.id for task in group]
        item = _make_item(peer, ids, results[ids[0]], min(task.since_ms for task in group))
        # The owner of a coordinator is not woken for another person's tasks.
        is_urgent = item.kind == "stalled" and any(may_notify(peer, task) for task in group)
        is_urgent = is_urgent and results[ids[0]].code not in _INTENDED_CODES
        yield replace(item, severity="critical") if is_urgent else item


def list_standby_items(peer: LocalPeer, entries: Sequence[StandbyEntry]) -> Iterator[ActionItem]:
    """Yield a warning for each absent coordinator of tasks for which this peer is a standby."""
    groups: dict[tuple[str, str], tuple[Progress, list[str]]] = {}
    for entry in entries:
        if progress := assess_standby_entry(peer, entry):
            _, ids = groups.setdefault((progress.code, progress.machine), (progress, []))
            ids.append(entry.task_id)
    for progress, ids in groups.values():
        yield _make_item(peer, ids, progress)


def list_explaining_kinds(peer: LocalPeer, code: str, machine: str) -> tuple[str, ...]:
    """Return the kinds of local action items that have the same cause as a stall on a machine."""
    local_kinds = _LOCAL_KINDS.get(code, ()) if machine == peer.name else ()
    return _EXPLAINING_KINDS.get(code, ()) + local_kinds


def _is_explained(peer: LocalPeer, progress: Progress, items: Sequence[ActionItem]) -> bool:
    if progress.code == "approval":  # A decision precedes the change of the task by a tick.
        requests = [each for each in list_signed_approvals(peer) if each.sender == progress.machine]
        latest = max(requests, key=lambda request: request.at, default=None)
        if latest and latest.state in ("approved", "denied"):
            return True
    kinds = list_explaining_kinds(peer, progress.code, progress.machine)
    # Another machine may have escalated the same problem. Agents cannot read escalations.
    command = "" if peer.caller.is_agent else progress.detail.partition("`")[2].partition("`")[0]
    return any(
        item.kind in kinds
        or (
            (item.kind, item.sender) == ("escalation", progress.machine)
            and f"`{command}`" in item.remedy
        )
        for item in items
    )


def _make_item(
    peer: LocalPeer, ids: Sequence[str], progress: Progress, since_ms: int = 0
) -> ActionItem:
    is_stalled = progress.state == "stalled"
    names, verb = f"task {ids[0][:8]}", "is"
    if len(ids) > 1:
        names, verb = f"{len(ids)} tasks", "are"
    cause = progress.reason if peer.caller.is_agent else one_line(progress.explanation, 300)
    item = make_action_item(
        peer,
        "stalled" if is_stalled else "unknown_progress",
        f"{progress.code}:{progress.machine}",
        f"{names} {verb if is_stalled else 'may be'} stalled: {cause}",
        "; ".join(progress.remedy.splitlines()),
        since_ms,
        "warn",
    )
    return replace(item, tasks=tuple(ids))


def summarize_incidents(peer: LocalPeer, tasks: Iterable[Task], since_ms: int) -> list[Row]:
    """Combine the equal incidents of tasks since a Unix time, oldest first.

    Returns:
        Rows with the `kind`, the `machine`, an untrusted `text` that begins with the machine's
        name, the first time `at`, and the ids of the `tasks`.
    """
    entries = [
        (entry, task)
        for task in tasks
        for entry in list_incidents(peer, task)
        if entry.at >= since_ms
    ]
    rows: dict[tuple[str, str], Row] = {}
    for incident, task in sorted(entries, key=lambda entry: entry[0].at):
        machine = peer.short_name(incident.machine)
        text = f"{machine} {incident.text}"
        facts = {"kind": incident.kind, "machine": machine, "text": text}
        row = rows.setdefault(
            (incident.kind, text), {**facts, "at": format_timestamp(incident.at), "tasks": []}
        )
        if task.id not in row["tasks"]:
            row["tasks"].append(task.id)
    return list(rows.values())


def add_progress_items(peer: LocalPeer, items: Sequence[ActionItem]) -> list[ActionItem]:
    """Return action items with those about progress, which replace warnings about dead machines."""
    items = [
        *list_progress_items(peer, list_pending_tasks(peer), items),
        *items,
        *list_standby_items(peer, peer.home[StandbyStore].list_active()),
    ]
    causes = {item.subject for item in items if item.kind in ("stalled", "unknown_progress")}
    return [
        item
        for item in items
        if item.kind != "dead_peer"
        or causes.isdisjoint({f"silent:{item.subject}", f"failover:{item.subject}"})
    ]
