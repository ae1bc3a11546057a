"""Store the tasks that heartbeats announce, for `peer.extensions.tasks.dispatch.announcements`."""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.engines.settings import WORK
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import state_keys
from peer.trust.governance.policy import evaluate_policy
from soma_protocol import canonical, wire
from soma_protocol.messages import Announcement
from soma_protocol.page import ALL
from soma_protocol.peer_documents import AnnouncedTask, Heartbeat
from soma_registry.batch import get_batching

MAX_ANNOUNCED_BYTES = 8 * 1024


def is_announcing(peer: LocalPeer) -> bool:
    """Return whether the local peer's settings and the charter let it announce tasks."""
    if peer.settings[WORK].announce != "yes":
        return False
    return evaluate_policy(peer, Announcement.kind, ALL).verdict in ("allowed", "notice")


def load_tasks(peer: LocalPeer, name: str) -> list[AnnouncedTask]:
    """Return the tasks that the local peer or a neighbour announces, given its short name."""
    data = peer.home.state.get(state_keys.ANNOUNCED_TASKS[name])
    entries = canonical.decode(data)["tasks"] if data else ()
    return [wire.trusted(AnnouncedTask, entry) for entry in entries]


def list_announcers(peer: LocalPeer) -> list[str]:
    """Return the short names of the peers that announce any task, including the local one."""
    return peer.home.state.list_suffixes(state_keys.ANNOUNCED_TASKS)


def store_own_tasks(peer: LocalPeer, tasks: Sequence[AnnouncedTask]) -> None:
    """Set the tasks for the next heartbeat. Only a new task of the user is worth a push."""
    previous = load_tasks(peer, peer.name)
    if previous == list(tasks):
        return
    own_ids = {task.id for task in tasks if task.submitter is None and task.state != "done"}
    has_new_task = not own_ids <= {task.id for task in previous}
    with peer.home.transaction(durable=False):
        _store_tasks(peer, peer.name, tasks)
        if has_new_task or not get_batching(peer.share).is_rate_limited:
            peer.home.state.put(state_keys.TASKS_UNPUBLISHED, 1)


def store_remote_tasks(peer: LocalPeer, name: str, heartbeat: Heartbeat) -> None:
    """Replace a neighbour's tasks with those of its new heartbeat. Call inside a transaction."""
    _store_tasks(peer, name, () if heartbeat.lifecycle == "left" else heartbeat.tasks or ())


def has_unpublished_tasks(peer: LocalPeer) -> bool:
    """Return whether the local peer's tasks have changed since its last heartbeat."""
    return bool(peer.home.state.get(state_keys.TASKS_UNPUBLISHED))


def take_own_tasks(peer: LocalPeer, free_bytes: int) -> tuple[AnnouncedTask, ...]:
    """Return the tasks for a new heartbeat, as many as fit. Call inside a transaction.

    Args:
        peer: The local peer.
        free_bytes: The room in the heartbeat for the elements of `tasks`, with their commas.
    """
    if has_unpublished_tasks(peer):
        peer.home.state.delete(state_keys.TASKS_UNPUBLISHED)
    free_bytes = min(free_bytes, MAX_ANNOUNCED_BYTES)
    fitting = []
    for task in load_tasks(peer, peer.name):
        free_bytes -= len(canonical.encode(wire.dump(task))) + len(",")
        if free_bytes >= 0:
            fitting.append(task)
    return tuple(fitting)


def _store_tasks(peer: LocalPeer, name: str, tasks: Sequence[AnnouncedTask]) -> None:
    if tasks:
        encoded = canonical.encode({"tasks": [wire.dump(task) for task in tasks]})
        peer.home.state.put(state_keys.ANNOUNCED_TASKS[name], encoded)
    else:
        peer.home.state.delete(state_keys.ANNOUNCED_TASKS[name])
