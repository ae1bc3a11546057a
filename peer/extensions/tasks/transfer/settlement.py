"""Ask the peers of an ended term what they have spent, and pass the rest on to the new term.

The submitter sends `settle`. A peer answers with `settled` once it knows the new term, and again
when an attempt that it has carried over ends. See `budgets.unsettled` for the arithmetic.
Every function except `answer_requests` must be called inside a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import Any

from peer.extensions.tasks.budgets import escrow, limits, unsettled
from peer.extensions.tasks.budgets.funding import get_terms
from peer.extensions.tasks.budgets.portions import list_reservations
from peer.extensions.tasks.budgets.unsettled import EndedTerm, Grant
from peer.extensions.tasks.lifecycle import leases, updates
from peer.extensions.tasks.state_keys import (
    COORDINATOR_EPOCH,
    EARLY_TERMS,
    SETTLED_TASKS,
    SETTLEMENT_REQUESTS,
)
from peer.extensions.tasks.storage.allowances import AllowanceStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.transfer import allowances, records, usage
from peer.extensions.tasks.wire.succession import Rank
from peer.extensions.tasks.wire.task_messages import (
    MAX_RECORD_USAGE,
    BudgetPool,
    Carryover,
    TaskEvent,
    UsageRecord,
)
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol import wire
from soma_protocol.records import replace

_MAX_REQUESTS = 1_000  # Per submitter.


def list_grants(peer: LocalPeer, task: Task) -> dict[str, Grant]:
    """Return the budgets from which other coordinators can spend on one of the user's tasks."""
    grants: dict[str, Grant] = {}
    is_unsent = (task.row_id, task.coordinator) in peer.home[
        TaskSyncStore
    ].list_unsent_submissions()
    if task.is_coordinated_here or is_unsent or not limits.may_spend(task):
        return grants
    epoch = peer.home.state.get(COORDINATOR_EPOCH[task.coordinator])
    sole = (Rank(task.coordinator, epoch),)

    def add(kind: str, subject: str, ranks: Sequence[Rank], *amounts: list[int]) -> None:
        pairs = [[rank.address, rank.epoch or ""] for rank in ranks or sole]
        grants[kind] = Grant(subject, pairs, amounts[0], amounts[1], {})

    for kind, amount in (("task", task.options.budget), ("plan", task.options.plan_budget)):
        if amount:
            pool = limits.get_pool(task, kind, records.derive_plan_id(task, peer.address))
            cost = _sum_cost(peer, task, kind)
            earlier = limits.get_carryover(task, kind)
            total, unspent = amount - earlier.cost - earlier.held, amount - cost
            add(kind, pool.subject, pool.ranks, [0, total], [0, unspent])
    allowance = peer.home[AllowanceStore].find("", task.allowance_holder)
    if (
        allowance
        and any(allowance.terms.limits)
        and allowances.is_open(peer, task.allowance_holder)
    ):
        totals = [limit or 0 for limit in allowance.terms.limits]
        spent = peer.home[AllowanceStore].sum_spent(allowance)
        rest = [limit - used for limit, used in zip(totals, spent, strict=True)]
        add("allowance", limits.name_allowance(allowance), allowance.terms.ranks, totals, rest)
    return grants


def _is_member(peer: LocalPeer, address: str) -> bool:
    return "@" in peer.short_name(address) or get_authorization(peer).admits(address)


def _list_members(peer: LocalPeer, task: Task, kind: str) -> list[Task]:
    return peer.home[TaskStore].list_by_plan(task.plan) if kind == "plan" and task.plan else [task]


def _sum_cost(peer: LocalPeer, task: Task, kind: str) -> int:
    return sum(
        peer.home[TaskStore].sum_task_usage(each)[1] for each in _list_members(peer, task, kind)
    )


def end_term(
    peer: LocalPeer, task: Task, next_term: int, grants: dict[str, Grant], informed: Collection[str]
) -> None:
    """Hold what other peers can still spend on one of the user's tasks, and ask them about it.

    Args:
        peer: The local peer, which is the submitter.
        task: The task in the term that ends.
        next_term: The term that begins.
        grants: The budgets to hold, from `list_grants`.
        informed: The addresses of the other peers that may know the task.
    """
    if task.uses_daily_budget or not (grants or task.options.budget or task.options.plan_budget):
        return
    owners = {address for grant in grants.values() for address, _ in grant.ranks}
    awaited = sorted({*informed, *owners, peer.address})
    term = EndedTerm(task.id, next_term, peer.clock.wall_ms(), grants, {}, awaited)
    portions = _take_portions(peer, task, next_term)
    if task.is_coordinated_here:  # Otherwise, they come out of the coordinator's part.
        _add_portions(term, portions)
    unsettled.store_terms(peer, [*unsettled.load_terms(peer), term])
    pools = tuple(
        BudgetPool(grant.subject, tuple(Rank(name, epoch or None) for name, epoch in grant.ranks))
        for grant in grants.values()
    )
    request = TaskEvent(task=task.id, term=next_term, action="settle", pools=pools or None)
    for address in awaited:
        if address == peer.address:
            store_request(peer, task, address, request)
        elif _is_member(peer, address):
            updates.send_update(peer, address, request)


def _take_portions(peer: LocalPeer, task: Task, next_term: int) -> list[UsageRecord]:
    """Remove and return the unreported portions of earlier terms, which the submitter now holds."""
    rows = [row for row in list_reservations(peer, task) if row.term < next_term]
    for row in rows:
        peer.home[AllowanceStore].release(row)
    return [_describe_portion(row.worker, row.attempt, row.amounts) for row in rows]


def _describe_portion(worker: str, attempt: int, amounts: Sequence[int]) -> UsageRecord:
    return UsageRecord(
        worker=worker, attempt=attempt, reserved_tokens=amounts[0], reserved_micro_usd=amounts[1]
    )


def _add_portions(term: EndedTerm, entries: Sequence[UsageRecord]) -> None:
    for worker in {entry.worker for entry in entries}.intersection(term.awaited):
        reserved = [entry.reserved for entry in entries if entry.worker == worker]
        known = term.portions.get(worker, [0, 0])
        term.portions[worker] = [
            known[index] + sum(amounts[index] for amounts in reserved) for index in (0, 1)
        ]


def _compute_carryover(peer: LocalPeer, task: Task, kind: str) -> Carryover:
    ids = {member.id for member in _list_members(peer, task, kind)}
    terms = [term for term in unsettled.load_terms(peer) if term.task_id in ids]
    return Carryover(_sum_cost(peer, task, kind), unsettled.sum_held(terms, kind, 1))


def set_carryovers(peer: LocalPeer, task: Task) -> None:
    """Record what earlier terms leave of the budgets of a task that is about to be handed over."""
    options = task.options
    origin = replace(
        task.origin,
        task_carryover=_compute_carryover(peer, task, "task") if options.budget else None,
        plan_carryover=_compute_carryover(peer, task, "plan") if options.plan_budget else None,
    )
    peer.home[TaskStore].update(task.row_id, origin=origin)


def store_request(peer: LocalPeer, task: Task | None, author: str, event: TaskEvent) -> None:
    """Keep a submitter's `settle` until it can be answered."""
    is_submitter = task is None or (task.submitter or peer.address) == author
    if is_submitter and (author == peer.address or _is_member(peer, author)):
        key = SETTLEMENT_REQUESTS[author]
        request = TaskEvent(task=event.task, term=event.term, action="settle", pools=event.pools)
        rows = [*json.loads(peer.home.state.get(key) or "[]"), wire.dump(request)]
        peer.home.state.put(key, json.dumps(rows[-_MAX_REQUESTS:]))


def answer_requests(peer: LocalPeer) -> list[str]:
    """Send the answers that are due, pass on freed budgets, and return the recipients."""
    state = peer.home.state
    recipients = []
    for submitter in state.list_suffixes(SETTLEMENT_REQUESTS):
        key = SETTLEMENT_REQUESTS[submitter]
        if submitter != peer.address and not _is_member(peer, submitter):
            continue
        with peer.home.transaction():
            rows = json.loads(state.get(key) or "[]")
            rest = [_answer(peer, submitter, wire.trusted(TaskEvent, row)) for row in rows]
            kept = [wire.dump(request) for request in rest if request]
            if json.dumps(kept) == json.dumps(rows):
                continue
            recipients += [submitter] if submitter != peer.address else []
            if kept:
                state.put(key, json.dumps(kept))
            else:
                state.delete(key)
    if state.get(SETTLED_TASKS):
        with peer.home.transaction():
            task_ids = filter(peer.home[TaskStore].exists, (state.get(SETTLED_TASKS) or "").split())
            recipients += _release_budgets(peer, [*map(peer.home[TaskStore].get, task_ids)])
            state.delete(SETTLED_TASKS)
    return recipients


def _answer(peer: LocalPeer, submitter: str, request: TaskEvent) -> TaskEvent | None:
    """Answer a request if possible, and return it unless the answer was final."""
    store = peer.home[TaskStore]
    task = store.get(request.task) if store.exists(request.task) else None
    if task is not None and (task.submitter or peer.address) != submitter:
        return None
    early = json.loads(peer.home.state.get(EARLY_TERMS[submitter]) or "{}")
    known_term = task.term if task else early.get(request.task, [0])[0]
    is_running = bool(task and task.carried_term and task.runs_here and task.state == "running")
    if known_term < request.term or (is_running and request.seq):
        return request
    data: dict[str, Any] = {"is_running": is_running}
    for pool in request.pools or ():
        epochs = [rank.epoch for rank in pool.ranks if rank.address == peer.address]
        if any(leases.is_lost_epoch(peer, epoch) for epoch in epochs):
            return None  # This peer has forgotten what it spent.
        if epochs:
            part = escrow.compute_own_part(peer, escrow.Pool(submitter, pool.subject, pool.ranks))
            data[pool.subject.partition(" ")[0]] = int(part * unsettled.WHOLE)
    entries = []
    if task is not None:
        totals = usage.list_usage_records(peer, task)
        entries = [replace(entry, reserved_tokens=0, reserved_micro_usd=0) for entry in totals]
        entries += _take_portions(peer, task, request.term)
        if is_running:
            limit = peer.home[AllowanceStore].get_local_limit(task.row_id)
            pairs = zip(limit, store.sum_local_usage(task), strict=True)
            rest = [max(allowed - used, 0) for allowed, used in pairs]
            entries.append(_describe_portion(peer.address, task.attempt, rest))
    answer = replace(
        request, action="settled", pools=None, data=data, usage=tuple(entries[-MAX_RECORD_USAGE:])
    )
    if submitter == peer.address:
        receive_answer(peer, task, submitter, answer)
    else:
        updates.send_update(peer, submitter, answer)
    return replace(request, seq=1) if is_running else None


def receive_answer(peer: LocalPeer, task: Task | None, author: str, event: TaskEvent) -> None:
    """Charge the usage in a `settled`, and stop holding what its author can no longer spend."""
    terms = unsettled.load_terms(peer)
    for term in terms:
        is_awaited = (term.task_id, term.next_term) == (event.task, event.term)
        if task is None or not is_awaited or author not in term.awaited:
            continue
        is_rank = False
        for kind, grant in term.grants.items():
            part = event.data.get(kind)
            if isinstance(part, int) and any(address == author for address, _ in grant.ranks):
                grant.returned[author] = min(max(part, 0), unsettled.WHOLE)
                is_rank = True
        entries = [entry for entry in event.usage if is_rank or entry.worker == author]
        for entry in entries:
            usage.charge_late_entry(peer, task, entry)
        term.portions.pop(author, None)
        if event.data.get("is_running") is not True:
            term.awaited.remove(author)
        _add_portions(term, entries)
        unsettled.store_terms(peer, terms)
        task_ids = {*(peer.home.state.get(SETTLED_TASKS) or "").split(), task.id}
        peer.home.state.put(SETTLED_TASKS, " ".join(sorted(task_ids)))


def _reduce_carryover(
    peer: LocalPeer, task: Task, kind: str, known: Carryover | None
) -> Carryover | None:
    if known is None or (current := _compute_carryover(peer, task, kind)).held >= known.held:
        return known
    # The divided amount must never shrink, because a standby may not hear of the change.
    return replace(current, cost=min(current.cost, known.cost + known.held - current.held))


def _release_budgets(peer: LocalPeer, settled: Sequence[Task]) -> list[str]:
    """Tell the coordinators of some tasks what is no longer held, and return their addresses."""
    tasks = {member.id: member for task in settled for member in _list_members(peer, task, "plan")}
    unsent = peer.home[TaskSyncStore].list_unsent_submissions()
    recipients = []
    for task in tasks.values():
        origin = replace(
            task.origin,
            task_carryover=_reduce_carryover(peer, task, "task", task.origin.task_carryover),
            plan_carryover=_reduce_carryover(peer, task, "plan", task.origin.plan_carryover),
        )
        peer.home[TaskStore].update(task.row_id, origin=origin)
        if task.is_coordinated_here or (task.row_id, task.coordinator) in unsent:
            continue
        terms = earlier = get_terms(peer, task.allowance_holder)
        if not task.is_finished and allowances.is_open(peer, task.allowance_holder):
            terms = allowances.grant_allowance(peer, task.allowance_holder, was_open=True)
        if origin != task.origin or (terms and earlier and terms.limits != earlier.limits):
            recipients += send_release(peer, task._replace(origin=origin))
    return recipients


def send_release(peer: LocalPeer, task: Task) -> list[str]:
    """Send a task's coordinator and standbys its current budgets; return the former's address."""
    if not _is_member(peer, task.coordinator):
        return []
    event = TaskEvent(
        task=task.id,
        term=task.term,
        action="release",
        allowance=get_terms(peer, task.allowance_holder),
        usage=usage.list_usage_records(peer, task),
        task_carryover=task.origin.task_carryover,
        plan_carryover=task.origin.plan_carryover,
    )
    updates.send_update(peer, task.coordinator, event)
    peer.home[TaskSyncStore].set_standbys(task.row_id, task.standbys)
    return [task.coordinator]


def receive_release(peer: LocalPeer, task: Task | None, author: str, event: TaskEvent) -> None:
    """Apply a submitter's `release` on the task's coordinator."""
    if task is None or task.is_replica or (task.submitter, task.term) != (author, event.term):
        return
    allowances.receive_allowance(peer, author, event.allowance, task.allowance_holder)
    for entry in event.usage:
        usage.charge_late_entry(peer, task, entry)
    origin = replace(
        task.origin, task_carryover=event.task_carryover, plan_carryover=event.plan_carryover
    )
    peer.home[TaskStore].update(task.row_id, origin=origin)
