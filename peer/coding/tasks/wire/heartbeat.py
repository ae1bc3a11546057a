"""The sections of a heartbeat that describe its author's capacity and tasks."""

from __future__ import annotations

from typing import Annotated

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import (
    AddressText,
    AtMost,
    Count,
    EngineName,
    Hash,
    ItemId,
    Line,
    Topics,
    Word,
)


@record(kw_only=True)
class Capacity:
    """A heartbeat's statement of which tasks a peer can accept and which it is working on.

    Attributes:
        free_slots: The number of free worker slots.
        methods: The methods that it can start now, besides the built-in ones.
        labels: The task labels that it accepts. If empty, it accepts all.
        leases: The attempts whose leases it renews, as `TASK:TERM:ATTEMPT`.
        version: The version of the task protocol. Peers with an earlier one get no tasks.
        revision: Changes with the settings and other conditions that can make it decline a task.
        engines: The engines that can start another peer's task now, most preferred first.
        worker: Whether it runs other machines' tasks. If absent, it does unless it is a steward's
            mailbox.
        fault: Why its machine cannot work now, as a clause that follows its name.
        has_sandbox: True if its sandbox has passed a test.
    """

    free_slots: Count
    methods: Annotated[tuple[Word, ...], AtMost(limits.held_tasks_max)] = ()
    labels: Topics = ()
    leases: Annotated[tuple[Line, ...], AtMost(limits.held_tasks_max)] = ()
    version: Count = 1
    revision: Count | None = None
    engines: Annotated[tuple[EngineName, ...], AtMost(limits.engines_max)] | None = None
    worker: bool | None = None
    fault: Line | None = None
    has_sandbox: bool | None = None


@record(kw_only=True)
class AnnouncedTask:
    """A heartbeat's description of a task that its author has submitted or is running.

    Attributes:
        title: The start of the task's first line.
        state: `queued` or `running`. Other versions may use other words.
        repository: The SHA-256 hash of its repository's identifier.
        submitter: The peer that submitted it, unless that is the heartbeat's author.
    """

    id: ItemId
    title: Line
    state: Word
    labels: Topics = ()
    repository: Hash | None = None
    submitter: AddressText | None = None


@record(kw_only=True)
class WorkField:
    """The field of a heartbeat with its author's capacity for tasks."""

    work: Capacity | None = None


@record(kw_only=True)
class TasksField:
    """The field of a heartbeat with its author's current tasks."""

    tasks: Annotated[tuple[AnnouncedTask, ...], AtMost(limits.announced_tasks_max)] | None = None
