"""Store the tasks that heartbeats announce, for `peer.extensions.tasks.dispatch.announcements`."""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.engines.settings import WORK
from peer.extensions.tasks.state_keys import ANNOUNCED_TASKS, TASKS_UNPUBLISHED
from peer.extensions.tasks.wire.heartbeat import AnnouncedTask
from peer.home.local_peer import LocalPeer
from peer.trust.governance.charter_rules import evaluate_policy
from soma_protocol import canonical, wire
from soma_protocol.messages import Announcement
from soma_protocol.page import ALL
from soma_registry.batch import get_batching


def is_announcing(peer: LocalPeer) -> bool:
    """Return whether the local peer's settings and the charter let it announce tasks."""
    if peer.settings[WORK].announce != "yes":
        return False
    return evaluate_policy(peer, Announcement.kind, ALL).verdict == "allowed"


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
