"""Adopt the attempts of an earlier term or an expired lease, instead of paying for them again.

1. A new coordinator *polls* the task's possible workers, because its record may be stale. It
   assigns nothing until one offers work, or all have answered or run out of time.
2. A running attempt becomes the task's current attempt. Its worker offers it again when it ends.
3. A finished attempt is assigned to its worker once the task is ready. That worker applies its kept
   work to the new base without an agent, and reports it like any other result.

An offer thus only selects the worker. It carries no code, and skips no permission or check.
"""

from __future__ import annotations

from peer.extensions.tasks.dispatch import assign
from peer.extensions.tasks.lifecycle import kept_work, leases, offers, updates
from peer.extensions.tasks.policy.forge_rights import restrict_for_command
from peer.extensions.tasks.state_keys import ADOPTION, POLL_AGES
from peer.extensions.tasks.storage.allowances import AllowanceStore, Amounts, Reservation
from peer.extensions.tasks.storage.rows import LOCAL_PEER, LOCAL_WORKERS, Task, TaskAttempt
from peer.extensions.tasks.storage.spending import SpendingStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.transfer import usage
from peer.extensions.tasks.wire.task_messages import MAX_RECORD_ATTEMPTS, TaskEvent, WorkOffer
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker, list_squad_members, list_squad_workers
from soma_protocol.records import replace

ANSWER_WAIT_MS = 90_000  # A message takes up to 40 seconds each way over git.


def begin_adoption(peer: LocalPeer, before: Task, limit: Amounts) -> None:
    """Look for earlier work on a task that has just been resumed here, inside a transaction.

    Args:
        peer: The local peer.
        before: The result of `kept_work.prepare_for_term`.
        limit: The limit that a local attempt had before the term began.
    """
    task = peer.home[TaskStore].get_by_row_id(before.row_id)
    if task.code.merged or task.term == 1:
        return
    names = [task.options.on] if task.options.on else list_squad_workers(peer, task.options.squad)
    members = {*map(peer.full_address, names), task.origin.moved_from or peer.address}
    polled = sorted(
        address
        for address in members - {peer.address}
        if assign.can_assign_to(peer, address)
        if address != task.submitter or assign.is_eligible_worker(peer, task, address)
    )
    for address in polled:
        updates.send_update(peer, address, TaskEvent(task=task.id, term=task.term, action="poll"))
    awaited = {address: wait for address in polled if (wait := _get_wait_ms(peer, task, address))}
    adoption = offers.Adoption(term=task.term, polled=tuple(polled), awaited=awaited)
    offers.store_adoption(peer, task, adoption)
    work = kept_work.load_kept_work(peer, before)
    if work is None or not _is_acceptable(peer, task, peer.address, work.offer):
        return
    if work.offer.stage == "finished":
        offers.store_offer(peer, task, peer.address, work.offer)
    elif before.attempt >= task.attempt:
        _continue_local_attempt(peer, before, work.offer, limit)


def _get_wait_ms(peer: LocalPeer, task: Task, address: str) -> int:
    """Return how long a task waits for a worker's answer: a lease if it is known to have work."""
    name = peer.short_name(address)
    neighbour = peer.home.neighbours.all().get(name)
    if not assign.is_eligible_worker(peer, task, address) or _is_silent(peer, address):
        return 0
    held = leases.get_advertised_capacity(neighbour).leases
    has_work = any(lease_id.startswith(task.id) for lease_id in held)
    has_work |= (task.attempt, address, "moved") in peer.home[TaskStore].list_attempts(task)
    if address == task.origin.moved_from:  # It has probably been replaced because it is gone.
        return ANSWER_WAIT_MS if has_work and not task.has_failed_over else 0
    return ANSWER_WAIT_MS + (leases.lease_duration_ms(peer, neighbour) if has_work else 0)


def _is_silent(peer: LocalPeer, address: str) -> bool:
    neighbour = peer.home.neighbours.all().get(peer.short_name(address))
    return neighbour is not None and neighbour.state in ("suspect", "dead")


def _continue_local_attempt(
    peer: LocalPeer, before: Task, offer: WorkOffer, limit: Amounts
) -> None:
    """Give a resumed task back the columns of the attempt that is still running here."""
    store = peer.home[TaskStore]
    task = store.get_by_row_id(before.row_id)
    if task.awaiting_approval or task.is_finished:
        return
    offers.store_offer(peer, task, peer.address, offer)
    offers.use_offer(peer, task._replace(attempt=before.attempt - 1))
    store.update(
        task.row_id,
        state="running",
        assignee=LOCAL_WORKERS,
        attempt=before.attempt,
        carried_term=before.carried_term,
        slot=before.slot,
        since_ms=before.since_ms,
        result=before.result,
        result_metadata=before.result_metadata,
        question=before.question,
        reason="",
    )
    store.record_attempt(task, TaskAttempt(before.attempt, LOCAL_PEER, None), before.since_ms)
    if any(limit):
        now_ms = peer.clock.wall_ms()
        reservation = Reservation(task.row_id, 0, 0, LOCAL_PEER, now_ms, *limit, None)
        peer.home[AllowanceStore].reserve(reservation)


def _is_acceptable(peer: LocalPeer, task: Task, worker: str, offer: WorkOffer) -> bool:
    # Any member can assign a worker a task that is new to it, with notes of its own.
    members = map(peer.full_address, list_squad_members(peer, task.options.squad))
    is_genuine = offer.coordinator in (peer.address, task.submitter) or (
        offer.coordinator in (*members, task.origin.moved_from)
        and get_authorization(peer).admits(offer.coordinator)
    )
    return (
        is_genuine
        and 0 < offer.attempt <= task.attempt + MAX_RECORD_ATTEMPTS
        and assign.is_eligible_worker(peer, task, worker)
        and offers.is_adoptable(peer, task, offer)
    )


def answer_poll(peer: LocalPeer, task: Task | None, author: str, event: TaskEvent) -> None:
    """Tell a new coordinator whether this peer has work on a task, inside a transaction."""
    if task is not None and task.term < event.term:
        if task.runs_here or kept_work.load_kept_work(peer, task):
            # The offer follows the announcement of the term, which a restored home may have lost.
            question = TaskEvent(task=task.id, term=task.term, action="sync")
            if task.is_foreign:
                updates.send_update(peer, task.submitter, question)
            return
    elif task is not None and task.coordinator == author and kept_work.send_offer(peer, task):
        return
    updates.send_update(peer, author, TaskEvent(task=event.task, term=event.term, action="offer"))


def receive_offer(peer: LocalPeer, task: Task | None, worker: str, event: TaskEvent) -> None:
    """Apply a worker's offer, or its answer that it has no work, inside a transaction."""
    if task is None or task.is_replica or task.term != event.term:
        return  # If the offer has overtaken the submission, a poll follows.
    adoption = offers.load_adoption(peer, task)
    polled = tuple(address for address in adoption.polled if address != worker)
    is_first_answer = polled != adoption.polled
    if is_first_answer:
        awaited = {address: wait for address, wait in adoption.awaited.items() if address != worker}
        offers.store_adoption(peer, task, replace(adoption, polled=polled, awaited=awaited))
    offer = event.offer
    if offer is None or offer.term >= task.term:
        return
    is_expected = is_first_answer or (worker == adoption.worker and _is_follow_up(adoption, offer))
    is_expected = is_expected and usage.may_report_work(peer, task, worker)
    if is_expected and assign.is_eligible_worker(peer, task, worker):
        _charge_offer(peer, task, worker, event)
    if (task.state, task.assignee) == ("running", worker):
        if (offers.get_adopted_stage(peer, task), offer.stage) != ("running", "finished"):
            return
        usage.release_portions(peer, task, worker, task.term, task.attempt)
        offers.requeue_for_offer(peer, task)
        task = peer.home[TaskStore].get_by_row_id(task.row_id)
    is_acceptable = is_expected and _is_acceptable(peer, task, worker, offer)
    if is_acceptable and offers.store_offer(peer, task, worker, offer):
        if adoption.offer and adoption.worker != worker:
            _deny_offer(peer, task, adoption.worker, adoption.offer)
        _apply_offer(peer, task)
    else:
        _deny_offer(peer, task, worker, offer)


def _is_follow_up(adoption: offers.Adoption, offer: WorkOffer) -> bool:
    """Return whether a further offer can be true. Each accepted one may stop another worker."""
    if adoption.offer is not None or adoption.stage is None:
        return True
    return adoption.stage == "running" and offer.attempt <= adoption.attempt


def _deny_offer(peer: LocalPeer, task: Task, worker: str, offer: WorkOffer) -> None:
    if offer.stage == "running":
        text = "its attempt is no longer needed"
        denial = TaskEvent(task=task.id, term=task.term, action="deny", text=text)
        updates.send_update(peer, worker, denial)


def _charge_offer(peer: LocalPeer, task: Task, worker: str, event: TaskEvent) -> None:
    """Record the cost of offered work, which an earlier allowance has paid for."""
    assert event.offer is not None
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    number = event.offer.attempt
    if worker not in peer.home[TaskSyncStore].list_subscribers(task.row_id):
        peer.home[TaskSyncStore].subscribe(task.row_id, worker)
    if all(run.engine != worker for run in store.list_runs(task)):
        run_id = store.start_run(task._replace(attempt=0), worker, "", None, now_ms)
        store.end_run(run_id, "", now_ms)
        peer.home[AllowanceStore].exclude_run(run_id)
    usage.charge_worker(peer, task, worker, number, (event.tokens, event.micro_usd))


def record_late_result(peer: LocalPeer, task: Task, worker: str, event: TaskEvent) -> None:
    """Treat a result or question that arrives after its lease as an offer, in a transaction."""
    if task.is_replica or task.term != event.term or task.origin.review_of:
        return
    attempts = [
        entry for entry in peer.home[TaskStore].list_attempts(task) if entry.worker == worker
    ]
    offer = WorkOffer(
        stage="finished", term=event.term, attempt=event.attempt, coordinator=peer.address
    )
    is_late = attempts[-1:] == [(event.attempt, worker, "lease_expired")]
    if is_late and _is_acceptable(peer, task, worker, offer):
        offers.store_offer(peer, task, worker, offer)


def _apply_offer(peer: LocalPeer, task: Task) -> None:
    """Adopt a running attempt, or stop the repetition of a finished one, or drop the offer."""
    adoption = offers.load_adoption(peer, task)
    offer = adoption.offer
    if offer is None:
        return
    is_usable = _is_acceptable(peer, task, adoption.worker, offer)
    if offer.stage == "running":
        is_latest = offer.attempt > task.attempt or (
            offer.attempt == task.attempt
            and (task.attempt, adoption.worker, "moved") in peer.home[TaskStore].list_attempts(task)
        )
        is_usable = is_usable and is_latest and task.state != "running"
    elif task.state == "running":
        is_usable = is_usable and offers.get_adopted_stage(peer, task) != "finished"
    if not is_usable:
        offers.store_adoption(peer, task, replace(adoption, offer=None))
        _deny_offer(peer, task, adoption.worker, offer)
    elif task.state == "running":
        offers.requeue_for_offer(peer, task)
    elif task.state in ("waiting", "open") and not task.awaiting_approval:
        if offer.stage == "running":
            _adopt_running_attempt(peer, task, adoption.worker, offer)
        elif task.runs_here:  # The local workers were about to repeat it.
            peer.home[TaskStore].set_assignee(task, "")


def _adopt_running_attempt(peer: LocalPeer, task: Task, worker: str, offer: WorkOffer) -> None:
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    number = offers.use_offer(peer, task)
    store.apply_event(task, "claimed", now_ms, attempt=number, assignee=worker, reason="")
    task = store.get_by_row_id(task.row_id)
    store.record_attempt(task, TaskAttempt(number, worker, None), now_ms)
    run_id = store.start_run(task, worker, "", leases.find_epoch(peer, worker), now_ms)
    if is_pool_worker(worker):
        peer.home[SpendingStore].mark_pool_run(run_id)
    peer.home[AllowanceStore].exclude_run(run_id)
    if any(portion := (offer.reserved_tokens, offer.reserved_micro_usd)):
        reservation = Reservation(task.row_id, task.term, number, worker, now_ms, *portion, None)
        peer.home[AllowanceStore].reserve(reservation)


def reject_earlier_work(peer: LocalPeer, task: Task, event: TaskEvent, sender: str) -> bool:
    """Apply the rejection of a result that only a former coordinator has shown to the user.

    Must be called inside a transaction.

    Returns:
        False if the event is not such a rejection.
    """
    store = peer.home[TaskStore]
    is_pending = task.state in ("waiting", "open", "running", "merging")
    is_unseen = task.term > 1 and event.attempt >= task.attempt and is_pending
    if event.action != "reject" or event.data.get("agent") or not is_unseen or task.code.merged:
        return False
    task = restrict_for_command(peer, task, event.data)
    now_ms = peer.clock.wall_ms()
    offers.close_adoption(peer, task)
    kept_work.discard_work(peer, task)
    store.clear_outcome(task)
    store.set_outcome(task, "rejected")
    store.apply_event(task, "refused", now_ms, result=None, reason=event.text)
    store.add_note(task, sender, f"Your result was rejected: {event.text}", now_ms)
    return True


def advance_adoptions(peer: LocalPeer) -> None:
    """Apply the stored offers, and stop waiting for workers that do not answer. Call in a tick."""
    store = peer.home[TaskStore]
    task_ids = filter(store.exists, peer.home.state.list_suffixes(ADOPTION))
    pending = {
        f"{task.id}:{task.term}": task
        for task in map(store.get, task_ids)
        if task.is_coordinated_here
        if (adoption := offers.load_adoption(peer, task)).offer or adoption.awaited
    }
    if not pending:
        return
    ages = leases.update_ages(peer, POLL_AGES, dict.fromkeys(pending, (None, False)))
    with peer.home.transaction():
        for name, age_ms in ages.items():
            task = store.get(pending[name].id)
            adoption = offers.load_adoption(peer, task)
            awaited = {address: wait for address, wait in adoption.awaited.items() if age_ms < wait}
            if awaited != adoption.awaited:
                offers.store_adoption(peer, task, replace(adoption, awaited=awaited))
            _apply_offer(peer, task)
