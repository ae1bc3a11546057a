"""Restrict a task once it gets instructions from a forge (FORGE-52).

A task from an issue has `origin.forge` from the start. The user's own task gets it with the first
feedback on its pull request, and never loses it. Every machine derives the task's rights from that
field, so it has to arrive no later than the text.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, wire
from soma_protocol.records import replace


def combine_origins(known: ForgeOrigin | None, reported: ForgeOrigin | None) -> ForgeOrigin | None:
    """Return a task's forge origin after a report, which can only restrict it further."""
    if known and reported:
        return replace(known, is_private=known.is_private and reported.is_private)
    return known or reported


def restrict_task(peer: LocalPeer, task: Task, forge: ForgeOrigin | None) -> Task:
    """Return a task with a forge origin stored, unless that is None. Call it in a transaction.

    An existing origin changes only if its repository has become public. The agent's sessions are
    not resumed after a change, because they may contain what the task may no longer see.
    """
    if forge is None:
        return task
    store = peer.home[TaskStore]
    origin = store.get_by_row_id(task.row_id).origin
    forge = combine_origins(origin.forge, forge)
    if forge != origin.forge:
        store.update(task.row_id, origin=replace(origin, forge=forge))
        store.forget_sessions(task)
    return store.get_by_row_id(task.row_id)


def restrict_for_command(peer: LocalPeer, task: Task, data: Mapping[str, Any]) -> Task:
    """Apply `restrict_task` if a command's untrusted data says that its text is from a forge."""
    if "forge" not in data:
        return task
    forge = wire.validate(ForgeOrigin, canonical.encode(data["forge"]), "TEAM-70")
    return restrict_task(peer, task, forge)
