"""Write and read the sections `work` and `tasks` of heartbeats."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from peer.bus.delivery.heartbeat_sections import (
    HeartbeatSection,
)
from peer.extensions.tasks.heartbeat.announced_tasks import list_announcers, load_tasks, store_tasks
from peer.extensions.tasks.state_keys import CAPACITY, TASKS_UNPUBLISHED
from peer.extensions.tasks.storage.statistics import list_task_roles
from peer.extensions.tasks.wire.heartbeat import AnnouncedTask, Capacity, TasksField, WorkField
from peer.home.local_peer import LocalPeer
from peer.home.storage.neighbours import Neighbour
from soma_protocol import canonical, wire
from soma_protocol.peer_documents import Heartbeat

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
