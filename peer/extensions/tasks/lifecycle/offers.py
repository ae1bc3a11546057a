"""Remember, on a coordinator, which worker has work on a task that need not be repeated.

`peer.extensions.tasks.replication.adoption` collects the offers, and
`peer.extensions.tasks.dispatch.assign` follows them. Every function that writes must be called
inside a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import field
from typing import Literal

from peer.extensions.tasks.lifecycle.incidents import record_incident
from peer.extensions.tasks.state_keys import ADOPTION
from peer.extensions.tasks.storage.rows import Task, TaskAttempt
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import AttemptRecord, WorkOffer
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.records import record, replace

# These outcomes say nothing against an attempt's work.
UNJUDGED_OUTCOMES = (None, "moved", "lease_expired", "declined")


@record(kw_only=True)
class Adoption:
    """The state of the search for a task's earlier work in one term.

    Attributes:
        polled: The workers that have been asked for their work, and have not answered.
        awaited: The milliseconds for which the task waits for some of them, by address.
        worker: The full address of the author of `offer`.
        offer: The best offer that has not been used yet.
        attempt: The last attempt that was adopted.
        stage: Whether that attempt was running or finished.
        is_closed: Whether a command of the user has made the work of earlier terms obsolete.
    """

    term: int
    polled: tuple[str, ...] = ()
    awaited: dict[str, int] = field(default_factory=dict)
    worker: str = ""
    offer: WorkOffer | None = None
    attempt: int = 0
    stage: Literal["running", "finished"] | None = None
    is_closed: bool = False


def load_adoption(peer: LocalPeer, task: Task) -> Adoption:
    """Return the state of a task's adoption in its current term, which is usually empty."""
    stored = peer.home.state.get(ADOPTION[task.id])
    adoption = wire.trusted(Adoption, json.loads(stored)) if stored else None
    return adoption if adoption and adoption.term == task.term else Adoption(term=task.term)


def store_adoption(peer: LocalPeer, task: Task, adoption: Adoption) -> None:
    """Replace the state of a task's adoption."""
    peer.home.state.put(ADOPTION[task.id], json.dumps(wire.dump_changed(adoption)))


def close_adoption(peer: LocalPeer, task: Task) -> None:
    """Forget all offers for a task that the user has cancelled, rejected or answered."""
    if peer.home.state.has(ADOPTION[task.id]):
        store_adoption(peer, task, Adoption(term=task.term, is_closed=True))


def get_adopted_stage(peer: LocalPeer, task: Task) -> Literal["running", "finished"] | None:
    """Return the stage at which a task's current attempt was adopted, or None if it was not."""
    adoption = load_adoption(peer, task)
    return adoption.stage if adoption.attempt == task.attempt else None


def is_unjudged(attempts: Iterable[TaskAttempt | AttemptRecord], number: int) -> bool:
    """Return whether neither the attempt with this number nor a later one has had a verdict."""
    return all(entry.outcome in UNJUDGED_OUTCOMES for entry in attempts if entry.attempt >= number)


def is_adoptable(peer: LocalPeer, task: Task, offer: WorkOffer) -> bool:
    """Return whether the history of a task that this peer coordinates allows an offer's work."""
    if task.state == "cancelled" or task.code.merged:
        return False
    if offer.term < task.term and load_adoption(peer, task).is_closed:
        return False
    if offer.attempt > task.attempt:  # The term began with an older record.
        return True
    attempts = peer.home[TaskStore].list_attempts(task)
    return task.state in ("waiting", "open", "running") and is_unjudged(
        (entry for entry in attempts if entry.attempt <= task.attempt), offer.attempt
    )


def store_offer(peer: LocalPeer, task: Task, worker: str, offer: WorkOffer) -> bool:
    """Remember an offer, or return False if another worker has offered work that is as good."""
    adoption = load_adoption(peer, task)
    known = adoption.offer
    if known and adoption.worker != worker and _rank_offer(known) >= _rank_offer(offer):
        return False
    store_adoption(peer, task, replace(adoption, worker=worker, offer=offer, awaited={}))
    return True


def _rank_offer(offer: WorkOffer) -> tuple[int, bool]:
    return offer.attempt, offer.stage == "finished"


def use_offer(peer: LocalPeer, task: Task) -> int:
    """Record that a task's stored offer is adopted, and return the number of its attempt.

    The attempt keeps its number if that is free, because the user's commands refer to it.
    """
    adoption = load_adoption(peer, task)
    offer = adoption.offer
    assert offer is not None
    worker = "" if adoption.worker == peer.address else adoption.worker
    is_moved = (task.attempt, worker, "moved") in peer.home[TaskStore].list_attempts(task)
    is_free = is_moved and offer.attempt == task.attempt and offer.term < task.term
    number = task.attempt if is_free else max(offer.attempt, task.attempt + 1)
    store_adoption(peer, task, replace(adoption, offer=None, attempt=number, stage=offer.stage))
    peer.home[TaskStore].set_choice(task, number, f"its {offer.stage} attempt was adopted")
    text = "had earlier work, which was adopted"
    record_incident(peer, task, "adoption", text, adoption.worker)
    return number


def requeue_for_offer(peer: LocalPeer, task: Task) -> None:
    """End a running attempt, so that finished work is assigned once the task is ready for it."""
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    store.set_outcome(task, "moved")
    store.apply_event(task, "released", now_ms, result=None, reason="", not_before_ms=0)
    for run in store.list_runs(task):
        if run.engine == task.assignee and run.ended_at is None:
            store.end_run(run.row_id, "", now_ms)
    store.promote_due(now_ms)
