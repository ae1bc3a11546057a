"""Put a repository task into the states in which it receives commits from another peer."""

from __future__ import annotations

from typing import Any

from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import State
from peer.home.local_peer import LocalPeer
from soma_protocol.records import replace


def get_task_queue(peer: LocalPeer, task: Task) -> MergeQueue:
    """Return a task's merge queue."""
    return peer.home[MergeQueueStore].get(task.code.queue)


def await_result(peer: LocalPeer, task: Task) -> Task:
    """Make a task `merging`, as after the message in which a worker reports its first attempt."""
    with peer.home.transaction():
        base = get_task_queue(peer, task).state.tip if task.code.queue else None
        peer.home[TaskStore].set_code(task, replace(task.code, base=base))
        sql = "UPDATE task SET state = 'merging', attempt = 1, result = 'ok' WHERE id = ?"
        peer.home.db.write(sql, task.id)
    return peer.home[TaskStore].get(task.id)


def store_replica(
    peer: LocalPeer,
    task: Task,
    coordinator: str,
    queue_changes: dict[str, Any],
    **code_changes: Any,
) -> Task:
    """Make a task and its queue replicas in which a coordinator ("" for none) names any commits."""
    with peer.home.transaction():
        queue = get_task_queue(peer, task)
        state = replace(queue.state, **queue_changes)
        peer.home[MergeQueueStore].put(queue._replace(coordinator=coordinator, state=state))
        peer.home.db.write("UPDATE task SET coordinator = ? WHERE id = ?", coordinator, task.id)
        peer.home[TaskStore].set_code(
            task, replace(peer.home[TaskStore].get(task.id).code, **code_changes)
        )
    return peer.home[TaskStore].get(task.id)


def count_received_attachments(peer: LocalPeer) -> int:
    """Return the number of received attachments that have not been released."""
    return int(peer.home.db.read("SELECT count(*) FROM attachment WHERE is_local = 0")[0][0])


def set_replica_state(peer: LocalPeer, task: Task, state: State) -> None:
    """Give a replica the state of a record that confirms all of the user's commands."""
    with peer.home.transaction():
        peer.home[TaskStore].update(task.row_id, pending_commands=(), attempt=1, assignee="")
        peer.home[TaskStore].set_replica_state(task, state, peer.clock.wall_ms())
