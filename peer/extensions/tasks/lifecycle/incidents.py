"""Record the events of a task that concern a machine, so that the report can tell of them.

A worker's incidents travel with its next event, and a coordinator's with the task's record. Unlike
notes, they never reach the task's agent. They are claims for display. Only
`peer.extensions.tasks.worker.fault_handling` acts on them, to fail a task, which any of its workers
can do anyway.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import MAX_INCIDENTS, Incident, IncidentKind
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import one_line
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
    add_incidents(peer, task, [incident])


def add_incidents(peer: LocalPeer, task: Task, incidents: Iterable[Incident]) -> None:
    """Store those incidents that a task does not have yet. Must be called inside a transaction."""
    stored = peer.home[TaskStore].get_by_row_id(task.row_id).incidents
    distinct: dict[Incident, Incident] = {}
    for incident in (*stored, *incidents):
        key = replace(incident, text=one_line(incident.text, _MAX_TEXT_CHARS), at=0)
        # Another peer's clock may be ahead.
        distinct.setdefault(key, replace(key, at=min(incident.at, peer.clock.wall_ms())))
    latest = tuple(sorted(distinct.values(), key=lambda incident: incident.at)[-MAX_INCIDENTS:])
    if latest != stored:
        peer.home[TaskStore].update(task.row_id, incidents=latest)
