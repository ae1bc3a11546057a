"""Choose among the squad members that are free to run a task, and explain the choice (ROUTE-1)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from peer.extensions.tasks.lifecycle.topics import derive_task_topics
from peer.extensions.tasks.storage.results import TaskResultStore
from peer.extensions.tasks.storage.rows import Task
from peer.kernel.base.local_peer import LocalPeer
from peer.knowledge.questions.track_record import rank_by_record


class WorkerChoice(NamedTuple):
    """The peer that should run a task next.

    Attributes:
        name: Its short name.
        reason: Why it was preferred to other members, or "" if their records played no part.
    """

    name: str
    reason: str = ""


def choose_member(peer: LocalPeer, task: Task, free_slots: Mapping[str, int]) -> WorkerChoice:
    """Return the member with the best record on a task's topics.

    Ties go to the member with the fewest accepted results, who has had the fewest chances to
    specialise, then to others before the local peer, and then to the most free slots.

    Args:
        peer: The task's coordinator.
        task: The task. The choice is the same until its attempt number or the evidence changes.
        free_slots: The number of free slots of each candidate, by short name. It is not empty.
    """
    if len(free_slots) == 1:
        return WorkerChoice(next(iter(free_slots)))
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
        return WorkerChoice(peer.short_name(others[0].address))
    reason = ""
    if best.is_exploration:
        reason = "the least experience with such tasks, so it gets a chance"
    elif best.score > others[-1].score:
        reason = f"the best record on such tasks ({best.good:.1f} good, {best.bad:.1f} bad)"
        if round(best.good + best.bad, 1) == 0:
            reason = "not yet tried on such tasks, on which others have failed"
    return WorkerChoice(peer.short_name(best.address), reason)
