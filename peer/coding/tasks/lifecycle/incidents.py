"""Add incidents, which are the problems of machines, to the events of a task.

A worker may not append events. It keeps its incidents in `Task.incidents`, and sends them with each
report until a record lists them. They are claims for display, and never reach the task's agent.
Only `peer.coding.tasks.worker.fault_handling` acts on them, to fail a task, which any of its
workers can do anyway.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import get_args

from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.wire.task_messages import (
    MAX_INCIDENTS,
    EventRecord,
    Incident,
    IncidentKind,
)
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol.records import replace

_MAX_TEXT_CHARS = 160


def record_incident(
    peer: LocalPeer, task: Task, kind: IncidentKind, text: str, machine: str = ""
) -> None:
    """Add an incident to a task, once for each attempt. Must be called inside a transaction.

    Args:
        peer: The task's submitter, coordinator or worker.
        task: The affected task.
        kind: The kind of event.
        text: A clause that follows the machine's name, such as "took over from server". The
            report combines the tasks that have the same text.
        machine: That machine's name or address. The default is the local peer.
    """
    address = peer.full_address(machine) if machine else peer.address
    incident = Incident(
        kind=kind, machine=address, text=text, attempt=task.attempt, at=peer.clock.wall_ms()
    )
    _add_incident(peer, task, incident)


def receive_incidents(
    peer: LocalPeer, task: Task, worker: str, incidents: Iterable[Incident]
) -> None:
    """Append a worker's incidents if this peer is the coordinator. Call inside a transaction."""
    for incident in incidents if task.is_coordinated_here else ():
        # Without a limit, a worker could push all other events off the list.
        count = sum(event.machine == worker for event in list_incidents(peer, task))
        if incident.machine == worker and count < MAX_INCIDENTS:
            _add_incident(peer, task, incident)


def import_events(peer: LocalPeer, task: Task, events: Sequence[EventRecord]) -> None:
    """Store a record's events, and keep the local incidents that they lack, in a transaction."""
    peer.home[EventStore].replace_all(task, events)
    if task.incidents:
        peer.home[TaskStore].update(task.row_id, incidents=())
    for incident in task.incidents:
        _add_incident(peer, task, incident)


def list_incidents(peer: LocalPeer, task: Task) -> list[EventRecord]:
    """Return those events of a task that are incidents, oldest first."""
    events = peer.home[EventStore].list_latest(task, peer.address)
    return [event for event in events if event.kind in get_args(IncidentKind)]


def list_known_incidents(peer: LocalPeer, task: Task) -> list[EventRecord | Incident]:
    """Return `list_incidents`, followed by the local ones that await the coordinator."""
    return [*list_incidents(peer, task), *task.incidents]


def _add_incident(peer: LocalPeer, task: Task, incident: Incident) -> None:
    """Append an incident that is new, or keep it for the coordinator."""
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    kind, machine, attempt = incident.kind, incident.machine, incident.attempt
    text = one_line(incident.text, _MAX_TEXT_CHARS)
    # The same machine can take over twice during one attempt.
    if kind != "failover" and any(
        (known.kind, known.machine, known.attempt, known.text) == (kind, machine, attempt, text)
        for known in list_known_incidents(peer, task)
    ):
        return
    if task.is_coordinated_here or (task.is_own and task.state == "submitted"):
        at_ms = min(incident.at, peer.clock.wall_ms())  # Another peer's clock may be ahead.
        peer.home[EventStore].append(task._replace(attempt=attempt), kind, text, at_ms, machine)
        if task.is_coordinated_here:
            peer.home[TaskSyncStore].raise_revision(task.row_id)
    elif machine == peer.address and kind != "failover":
        pending = (*task.incidents, replace(incident, text=text))
        peer.home[TaskStore].update(task.row_id, incidents=pending[-MAX_INCIDENTS:])
