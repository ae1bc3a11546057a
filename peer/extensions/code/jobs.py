"""The tick's job that deletes old tasks and their merge queues."""

from __future__ import annotations

from peer.extensions.tasks.storage.statistics import has_any_task
from peer.kernel.tick.jobs import Job, Tick


def _delete_old_tasks(tick: Tick) -> None:
    from peer.extensions.code.merging.retention import delete_old_tasks

    delete_old_tasks(tick.peer)


RETENTION = (Job("old tasks", _delete_old_tasks, lambda tick: has_any_task(tick.peer.home.db)),)
