"""Keep a worker's latest result or question, and offer it to the task's next coordinator.

The work is kept until the task is merged or cancelled, or the work is returned to its agent. Its
commit stays in the mirror in which it was saved, and its files in the task's folder.

An attempt that is running when a term begins is *carried* into it (`Task.carried_term`). Its base
belongs to the former coordinator's branch, so its outcome is offered instead of being reported.

Every function that writes must be called inside a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from peer.extensions.tasks.lifecycle import offers, updates
from peer.extensions.tasks.state_keys import KEPT_WORK
from peer.extensions.tasks.storage.allowances import AllowanceStore
from peer.extensions.tasks.storage.rows import UNASSIGNED, ResultMetadata, Task, TaskAttempt
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import AttemptRecord, TaskEvent, TaskRecord, WorkOffer
from peer.extensions.tasks.wire.task_records import TaskCode
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.records import record, replace

_DELIVERED_OUTCOMES = ("landed", "done", "question")


@record(kw_only=True)
class KeptWork:
    """The local peer's latest attempt at a task.

    Attributes:
        offer: The description that a coordinator gets.
        text: The result or the question, once the attempt has finished.
        code: The merge queue and the base with which a carried attempt began.
        is_requested: Whether the current attempt delivers this work instead of running an agent.
    """

    offer: WorkOffer
    text: str = ""
    is_question: bool = False
    metadata: ResultMetadata = ResultMetadata()
    code: TaskCode = TaskCode()
    is_requested: bool = False


def load_kept_work(peer: LocalPeer, task: Task) -> KeptWork | None:
    """Return the finished or carried attempt that this peer has for a task, if any."""
    stored = peer.home.state.get(KEPT_WORK[task.id])
    work = wire.trusted(KeptWork, json.loads(stored)) if stored else None
    return work if work and (work.offer.stage == "finished" or task.carried_term) else None


def get_attempt_code(peer: LocalPeer, task: Task) -> TaskCode:
    """Return the commits of a task's local attempt. A new term does not change its checkout."""
    work = load_kept_work(peer, task) if task.carried_term else None
    return work.code if work else task.code


def _store_work(peer: LocalPeer, task: Task, work: KeptWork) -> None:
    peer.home.state.put(KEPT_WORK[task.id], json.dumps(wire.dump_changed(work)))


def discard_work(peer: LocalPeer, task: Task) -> None:
    """Never offer a task's kept work again."""
    peer.home.state.delete(KEPT_WORK[task.id])


def request_work(peer: LocalPeer, task: Task) -> None:
    """Let the next local attempt at a task deliver the kept work, if there is any."""
    if work := load_kept_work(peer, task):
        _store_work(peer, task, replace(work, is_requested=True))


def list_kept_queues(peer: LocalPeer) -> set[str]:
    """Return the IDs of the merge queues whose mirrors hold kept work."""
    store = peer.home[TaskStore]
    task_ids = filter(store.exists, peer.home.state.list_suffixes(KEPT_WORK))
    kept = [load_kept_work(peer, store.get(task_id)) for task_id in task_ids]
    return {work.metadata.saved_queue or work.code.queue or "" for work in kept if work}


def _describe_attempt(peer: LocalPeer, task: Task) -> WorkOffer:
    if task.carried_term and (work := load_kept_work(peer, task)):
        return work.offer
    coordinator = task.coordinator or peer.address
    return WorkOffer(stage="running", term=task.term, attempt=task.attempt, coordinator=coordinator)


def keep_outcome(
    peer: LocalPeer, task: Task, text: str, metadata: ResultMetadata, *, is_question: bool
) -> bool:
    """Keep the result or question of a local attempt at a task that can move.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        text: The result or the question.
        metadata: The metadata of the saved work.
        is_question: Whether `text` is a question.

    Returns:
        True if the attempt was carried into a new term, in which case it has now ended.
    """
    store = peer.home[TaskStore]
    current = store.get_by_row_id(task.row_id)
    is_running = current.state == "running" and current.runs_here and current.continues(task)
    if not is_running:
        return False
    offer = replace(_describe_attempt(peer, current), stage="finished")
    metadata = replace(metadata, packed=())
    _store_work(
        peer, task, KeptWork(offer=offer, text=text, is_question=is_question, metadata=metadata)
    )
    if not current.carried_term:
        return False
    if current.is_coordinated_here:
        offers.store_offer(peer, current, peer.address, offer)
        offers.requeue_for_offer(peer, current)
        return True
    end_carried_attempt(peer, current)
    send_offer(peer, store.get_by_row_id(task.row_id))
    return True


def end_carried_attempt(peer: LocalPeer, task: Task) -> None:
    """Let a replica with a carried attempt wait for its coordinator's next record."""
    store = peer.home[TaskStore]
    store.update(
        task.row_id,
        assignee=UNASSIGNED,
        slot=None,
        result=None,
        question=None,
        carried_term=0,
        reason=f"the attempt has ended; waiting for {peer.short_name(task.coordinator)}",
    )
    store.set_replica_state(task, "waiting", peer.clock.wall_ms())


def prepare_for_term(peer: LocalPeer, task: Task) -> Task:
    """Settle what this peer can offer, just before a task's term changes.

    Returns:
        The task, with `carried_term` set if its attempt can continue. The row is unchanged.
    """
    store = peer.home[TaskStore]
    if task.is_coordinated_here:
        discard_if_obsolete(peer, task, task, store.list_attempts(task))
    work = load_kept_work(peer, task)
    if work and work.offer.stage == "finished":
        return task
    if task.state != "running" or not task.runs_here or task.origin.review_of:
        return task
    offer = _describe_attempt(peer, task)
    _store_work(peer, task, work or KeptWork(offer=offer, code=task.code))
    return task._replace(carried_term=offer.term)


def discard_if_obsolete(
    peer: LocalPeer,
    task: Task,
    latest: Task | TaskRecord,
    attempts: Sequence[TaskAttempt | AttemptRecord],
) -> None:
    """Discard finished work that has been merged, cancelled, returned or superseded.

    Args:
        peer: The local peer.
        task: The task.
        latest: Its coordinator's row or record.
        attempts: The attempts that the coordinator knows.
    """
    work = load_kept_work(peer, task)
    if work is None or work.offer.stage == "running":
        return
    number = work.offer.attempt
    is_reopened = latest.state in ("waiting", "open", "running")
    verdicts = [
        entry
        for entry in attempts
        if entry.attempt <= latest.attempt
        if is_reopened or entry.attempt > number or entry.outcome not in _DELIVERED_OUTCOMES
    ]
    is_over = latest.state == "cancelled" or latest.code.merged
    if is_over or not offers.is_unjudged(verdicts, number):
        discard_work(peer, task)


def offer_in_new_term(peer: LocalPeer, before: Task) -> None:
    """Tell a new coordinator what has become of the work in a task's previous row, if any."""
    task = peer.home[TaskStore].get_by_row_id(before.row_id)
    if not send_offer(peer, task) and before.runs_here:
        event = TaskEvent(task=task.id, term=task.term, action="offer")
        updates.send_update(peer, task.coordinator, event)


def send_offer(peer: LocalPeer, task: Task) -> bool:
    """Offer a replica's work to its coordinator, or return False if this peer has none."""
    work = load_kept_work(peer, task)
    if work is None:
        return False
    used = peer.home[TaskStore].sum_local_usage(task)
    limit = peer.home[AllowanceStore].get_local_limit(task.row_id) if task.carried_term else (0, 0)
    tokens, micro_usd = (max(total - part, 0) for total, part in zip(limit, used, strict=True))
    event = TaskEvent(
        task=task.id,
        term=task.term,
        action="offer",
        tokens=used[0],
        micro_usd=used[1],
        offer=replace(work.offer, reserved_tokens=tokens, reserved_micro_usd=micro_usd),
    )
    updates.send_update(peer, task.coordinator, event)
    return True
