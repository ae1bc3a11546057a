"""Write and read the sections `work` and `tasks` of heartbeats, and store the announced tasks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from peer.bus.delivery.heartbeat_sections import (
    HeartbeatSection,
)
from peer.coding.tasks.state_keys import ANNOUNCED_TASKS, CAPACITY, TASKS_UNPUBLISHED
from peer.coding.tasks.storage.statistics import list_task_roles
from peer.coding.tasks.wire.heartbeat import AnnouncedTask, Capacity, TasksField, WorkField
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.home.storage.neighbours import Neighbour
from peer.trust.governance.charter_rules import WORK_TITLES_KIND, evaluate_policy
from soma_protocol import canonical, wire
from soma_protocol.page import ALL
from soma_protocol.peer_documents import Heartbeat
from soma_registry.batch import get_batching

MAX_ANNOUNCED_BYTES = 8 * 1024
# These fields change with every task, and travel with the next push.
_LOAD_FIELDS = frozenset(("free_slots", "leases"))


class WorkSection(HeartbeatSection[Capacity]):
    """The section `work`. The core keeps a neighbour's in `Neighbour.work`."""

    wire_type = WorkField

    def build(self, peer: LocalPeer) -> Capacity | None:
        """Return the capacity that was last recorded, if any."""
        data = peer.home.state.get(CAPACITY)
        return None if data is None else wire.trusted(Capacity, canonical.decode(data))

    def is_urgent_change(self, peer: LocalPeer, last: Any, current: Any) -> bool:
        """Ignore the changes of the load, except for a freed slot."""
        last = last or {}
        current = current or {}
        # A coordinator counts the slots that it fills itself, and needs to hear only of freed ones.
        has_freed_slot = current.get("free_slots", 0) > last.get("free_slots", 0)
        if has_freed_slot and "coordinator" not in list_task_roles(peer.home.db):
            return True
        names = {*last, *current} - _LOAD_FIELDS
        return any(last.get(name) != current.get(name) for name in names)


class TasksSection(HeartbeatSection[Sequence[AnnouncedTask]]):
    """The section `tasks`."""

    wire_type = TasksField

    def fit(
        self, peer: LocalPeer, free_bytes: int, on_published: list[Callable[[], None]]
    ) -> Sequence[AnnouncedTask]:
        """Return as many of the local peer's tasks as fit."""
        if self.is_due(peer):
            peer.home.state.delete(TASKS_UNPUBLISHED)
        free_bytes = min(free_bytes, MAX_ANNOUNCED_BYTES)
        fitting = []
        for task in load_tasks(peer, peer.name):
            free_bytes -= len(canonical.encode(wire.dump(task))) + len(",")
            if free_bytes >= 0:
                fitting.append(task)
        return tuple(fitting)

    def is_due(self, peer: LocalPeer) -> bool:
        """Return whether the local peer's tasks have changed since its last heartbeat."""
        return bool(peer.home.state.get(TASKS_UNPUBLISHED))

    def list_stored(self, peer: LocalPeer) -> Collection[str]:
        """Return the peers that announce any task."""
        return list_announcers(peer)

    def store(
        self,
        peer: LocalPeer,
        value: Sequence[AnnouncedTask] | None,
        heartbeat: Heartbeat,
        previous: Neighbour | None,
    ) -> None:
        """Replace a neighbour's tasks."""
        tasks = () if heartbeat.lifecycle == "left" else value or ()
        store_tasks(peer, peer.short_name(heartbeat.author), tasks)


def is_announcing(peer: LocalPeer) -> bool:
    """Return whether the local peer's settings and the charter let it announce tasks."""
    if peer.settings[WORK].announce != "yes":
        return False
    return evaluate_policy(peer, WORK_TITLES_KIND, ALL).verdict == "allowed"


def load_tasks(peer: LocalPeer, name: str) -> list[AnnouncedTask]:
    """Return the tasks that the local peer or a neighbour announces, given its short name."""
    data = peer.home.state.get(ANNOUNCED_TASKS[name])
    entries = canonical.decode(data)["tasks"] if data else ()
    return [wire.trusted(AnnouncedTask, entry) for entry in entries]


def list_announcers(peer: LocalPeer) -> list[str]:
    """Return the short names of the peers that announce any task, including the local one."""
    return peer.home.state.list_suffixes(ANNOUNCED_TASKS)


def store_own_tasks(peer: LocalPeer, tasks: Sequence[AnnouncedTask]) -> None:
    """Set the tasks for the next heartbeat. Only a new task of the user is worth a push."""
    previous = load_tasks(peer, peer.name)
    if previous == list(tasks):
        return
    own_ids = {task.id for task in tasks if task.submitter is None}
    has_new_task = not own_ids <= {task.id for task in previous}
    with peer.home.transaction(durable=False):
        store_tasks(peer, peer.name, tasks)
        if has_new_task or not get_batching(peer.share).is_rate_limited:
            peer.home.state.put(TASKS_UNPUBLISHED, 1)


def store_tasks(peer: LocalPeer, name: str, tasks: Sequence[AnnouncedTask]) -> None:
    """Replace the tasks that a peer announces. Call inside a transaction."""
    if tasks:
        encoded = canonical.encode({"tasks": [wire.dump(task) for task in tasks]})
        peer.home.state.put(ANNOUNCED_TASKS[name], encoded)
    else:
        peer.home.state.delete(ANNOUNCED_TASKS[name])
