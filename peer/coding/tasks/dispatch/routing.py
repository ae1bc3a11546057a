"""Choose among the squad members that are free to run a task."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from peer.coding.tasks.lifecycle.topics import derive_task_topics
from peer.coding.tasks.storage.results import TaskResultStore
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from peer.knowledge.questions.track_record import rank_by_record


def choose_member(peer: LocalPeer, task: Task, free_slots: Mapping[str, int]) -> str:
    """Return the member with the best record on a task's topics.

    Ties go to the member with the fewest accepted results, who has had the fewest chances to
    specialise, then to others before the local peer, and then to the most free slots.

    Args:
        peer: The task's coordinator.
        task: The task. The choice is the same until its attempt number or the evidence changes.
        free_slots: The number of free slots of each candidate, by short name. It is not empty.
    """
    if len(free_slots) == 1:
        return next(iter(free_slots))
    results = peer.home[TaskResultStore].list_all()
    workers = (result.worker or peer.address for result in results if result.is_accepted)
    accepted = Counter(map(peer.short_name, workers))
    names = sorted(
        free_slots, key=lambda name: (accepted[name], name == peer.name, -free_slots[name], name)
    )
    addresses = [peer.full_address(name) for name in names]
    seed = f"{task.id}:{task.attempt}"
    best, *others = rank_by_record(peer, addresses, derive_task_topics(task), task.text, seed=seed)
    # The coordinator sees the tasks that were sent directly to it, but not those of other members.
    # One such task would otherwise win it all similar ones, while the other machines stay idle.
    is_barely_ahead = (
        best.address == peer.address and 0 < best.good <= 1 and not best.is_exploration
    )
    if is_barely_ahead and others[0].good + others[0].bad == 0:
        return peer.short_name(others[0].address)
    return peer.short_name(best.address)
