"""Choose the destination of the agent tasks that name none (SQUAD-10).

They go to the user's other machines if one of those is a running worker that can do all that the
task could do here. Otherwise they stay, and the submitter is told why. A task gets its
predecessors' commits only from the same coordinator, so linked tasks leave or stay together.
The workers of the user's pools count too, but the submitter coordinates if they are the only ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress

from peer.bus.delivery.between_ticks import refresh_heartbeats
from peer.coding.tasks.dispatch.assign import select_coordinator, validate_remote_task
from peer.coding.tasks.dispatch.engine_offers import split_engine_option
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.policy.succession import find_acting_coordinator
from peer.coding.tasks.policy.workers import is_worker, list_possible_workers
from peer.coding.tasks.progress.machines import (
    describe_empty_pool,
    describe_unsuitability,
    find_absence,
    is_departed_worker,
    is_overdue,
)
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.checkout_warnings import list_local_only_paths
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.tasks import LOCAL_ONLY_METHODS
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.governance.squads import find_owner_squad, is_pool_worker, list_squad_pools
from peer.trust.policy import list_own_machines
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

_LINKED = "it is linked to a task that runs elsewhere or needs this machine"


def choose_destinations(
    peer: LocalPeer, tasks: dict[str, NewTask], origin: TaskOrigin
) -> list[str]:
    """Set the default destination of new tasks, and make those for this machine local tasks.

    Args:
        peer: The submitting peer.
        tasks: The tasks by name, with their methods and repositories. They are replaced in place.
        origin: The facts about their creation.

    Returns:
        For the submitter, the reasons why tasks stay here although the user has other machines.
    """
    machines = list_own_machines(peer)
    has_workers = machines or list_squad_pools(peer, find_owner_squad(peer))
    groups = _group_linked_tasks(peer, tasks) if has_workers else []
    named = {peer.short_name(task.options.on) for task in tasks.values()} - {"", peer.name}
    if groups or not all(is_worker(peer, name) for name in named):
        refresh_heartbeats(peer)  # The last tick may have been before this machine slept.
    repositories = {(task.options.repo, task.options.send_copies) for task in tasks.values()}
    local_paths = [
        path
        for repo, send_copies in sorted(repositories)
        if repo and groups
        for path in list_local_only_paths(repo, send_copies=send_copies)
    ]
    notes = []
    for group in groups:
        if local_paths:
            reason = f"other machines would not get {one_line(local_paths[0], 100)}"
        else:
            reason = _send_group(peer, group, machines, origin)
        tasks.update(group)
        if reason:
            names = ", ".join(name for name in group if _lacks_destination(peer, group[name]))
            notes.append(f"running {names or 'it'} on this machine: {reason}")
    for name, task in tasks.items():
        if peer.short_name(task.options.on) == peer.name and not task.options.squad:
            tasks[name] = replace(task, options=replace(task.options, on=""))
    return notes


def list_ready_machines(peer: LocalPeer, task: NewTask) -> list[str]:
    """Return the user's other machines that could run a task, by their last heartbeats."""
    return [name for name in list_own_machines(peer) if not describe_obstacle(peer, name, task)]


def list_ready_pool_workers(peer: LocalPeer, task: NewTask) -> list[str]:
    """Return the workers of the user's pools that could run a task, by their last heartbeats."""
    return [
        name for name in _list_pool_workers(peer, task) if not describe_obstacle(peer, name, task)
    ]


def _list_pool_workers(peer: LocalPeer, task: NewTask) -> list[str]:
    names = list_possible_workers(peer, replace(task.options, squad=find_owner_squad(peer)))
    return [name for name in names if is_pool_worker(name) and not is_departed_worker(peer, name)]


def _explain_stay(peer: LocalPeer, task: NewTask, machines: list[str]) -> str:
    """Explain why neither the user's machines nor a pool can run a task."""
    names = [*machines, *_list_pool_workers(peer, task)[:1]]
    reasons = [describe_obstacle(peer, name, task) for name in names]
    if empty := describe_empty_pool(peer, replace(task.options, squad=find_owner_squad(peer))):
        reasons.append(empty.reason)
    return "; ".join(filter(None, reasons)) or "--send-copies keeps a task out of pools"


def _lacks_destination(peer: LocalPeer, task: NewTask) -> bool:
    is_movable = uses_agent(peer, task.method) and task.method not in LOCAL_ONLY_METHODS
    return is_movable and not task.options.is_remote


def _group_linked_tasks(peer: LocalPeer, tasks: Mapping[str, NewTask]) -> list[dict[str, NewTask]]:
    """Group each agent task with its predecessors; return the groups that need a destination."""
    groups: list[set[str]] = []
    for name, task in tasks.items():
        if uses_agent(peer, task.method):
            linked = {name, *task.after}
            merged = linked.union(*(group for group in groups if group & linked))
            groups = [*(group for group in groups if not group & linked), merged]
    members = [{name: tasks[name] for name in tasks if name in group} for group in groups]
    return [
        group for group in members if any(_lacks_destination(peer, task) for task in group.values())
    ]


def _send_group(
    peer: LocalPeer, group: dict[str, NewTask], machines: list[str], origin: TaskOrigin
) -> str:
    """Address linked tasks to the user's machines, or else return the reason why they stay."""
    squad = find_owner_squad(peer)
    coordinator = peer.short_name(find_acting_coordinator(peer, squad))
    has_coordinator = coordinator in machines and not describe_obstacle(peer, coordinator)
    if not select_coordinator(peer, TaskOptions(squad=squad)):
        has_coordinator |= any(list_ready_pool_workers(peer, task) for task in group.values())
    addressed = {}
    for name, task in group.items():
        options = task.options
        if _lacks_destination(peer, task):
            if reason := _describe_local_option(options):
                return reason
            ready = list_ready_machines(peer, task)
            if not (ready or (has_coordinator and list_ready_pool_workers(peer, task))):
                return _explain_stay(peer, task, machines)
            # The peer of `on` coordinates its own task.
            options = options if has_coordinator else replace(options, on=ready[0])
        elif options.squad or peer.short_name(options.on) not in machines:
            return _LINKED
        options = replace(options, squad=squad if has_coordinator else "")
        try:
            validate_remote_task(peer, task.text, task.method, split_engine_option(options), origin)
        except SomaError as error:
            return str(error)
        addressed[name] = replace(task, options=options)
    coordinators = {select_coordinator(peer, task.options) for task in addressed.values()}
    earlier_ids = {prefix for task in group.values() for prefix in task.after} - group.keys()
    if len(coordinators | _list_coordinators(peer, earlier_ids)) > 1:
        return _LINKED
    group.update(addressed)
    return ""


def _list_coordinators(peer: LocalPeer, prefixes: Iterable[str]) -> set[str]:
    """Return the coordinators of those tasks with these IDs that are unfinished or unmerged."""
    coordinators = set()
    for prefix in prefixes:
        with suppress(SomaError):  # Submitting the task reports an unknown dependency.
            task = peer.home[TaskStore].get(prefix)
            if task.state != "done" or has_unmerged_commits(task):
                coordinators.add(task.coordinator)
    return coordinators


def _describe_local_option(options: TaskOptions) -> str:
    """Name an option that keeps a task on this machine, or return ""."""
    # The text of a private task would be readable in the shared folder.
    for name in ("no_sandbox", "every", "private"):
        if getattr(options, name):
            return f"--{name.replace('_', '-')} keeps a task here"
    return ""


def describe_obstacle(peer: LocalPeer, name: str, task: NewTask | None = None) -> str:
    """Explain why a machine should not get a new task, or any task, or return ""."""
    absence = find_absence(peer, name)
    if absence and absence.code not in ("outdated", "silent"):
        return absence.reason
    # Heartbeats were just read. A wrong clock alone does not keep work from a machine.
    if is_overdue(peer, name) or (absence and absence.code == "silent"):
        return f"{name} is offline"
    if not is_worker(peer, name):
        return f"{name} is not a worker"
    if task is None:
        return ""
    return describe_unsuitability(peer, name, task.method, task.options)
