"""What agents used up, and whether they may use more.

Budgets of the charter (`tokens`, and `money` in millionths) bind every agent that runs here, also
those of people. A task's own budget covers the tasks that it adds; of what comes again and again
each one has it anew.

Another peer tells the cost of an attempt at its end. So it is given a share of the charter's
budgets, which is reserved here until then. Where it never tells, the share counts as spent.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.storage.tasks import Task
from soma_protocol import canonical
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX
from soma_protocol.records import record

_RESERVATION_KEY_PREFIX = "reserved:"  # before `ID:ATTEMPT`, in the home's state
_RESOURCES = ("tokens", "money")
Allowance = tuple[int, int]  # of these; 0: nothing bounds it


@record
class Budget:
    """What is `left` of a budget of tokens, or of money in millionths; `why` nothing goes on then.

    `refills`: there is more as time passes. `amount`: all of it, where it is a charter's;
    `reserved`: what other peers may still spend, which is not left.
    """

    resource: str
    remaining: int
    exhausted_reason: str
    refills: bool
    amount: int = 0
    reserved: int = 0


class _Reservation(NamedTuple):
    task: str
    attempt: int
    worker: str
    reserved_at_ms: int
    allowance: Allowance


def find_exhausted_budget(peer: Context, task: Task) -> Budget | None:
    """A budget of which nothing is left; None: the agent of a task may begin, or go on."""
    return next((one for one in _list_budgets(peer, task) if one.remaining <= 0), None)


def remaining_micro_usd(peer: Context, task: Task) -> int:
    """What the agent of a task may cost, in millionths of a dollar; 0: nothing bounds that."""
    return min(
        (one.remaining for one in _list_budgets(peer, task) if one.resource == "money"), default=0
    )


def compute_allowance(peer: Context, task: Task) -> Allowance:
    """What another peer may spend on the next attempt at a task."""
    parts = [
        (one.resource, min(one.remaining, _compute_portion(peer, task, one)))
        for one in _list_budgets(peer, task)
    ]
    tokens, micros = (
        min((max(part, 1) for of, part in parts if of == what), default=0) for what in _RESOURCES
    )
    return tokens, micros


def is_fully_reserved(peer: Context, task: Task) -> bool:
    """Whether a task waits until others have told their costs: the last share is for my agents."""
    return any(
        one.reserved and one.remaining <= _compute_portion(peer, task, one)
        for one in _list_budgets(peer, task)
    )


def _compute_portion(peer: Context, task: Task, budget: Budget) -> int:
    """As much for each slot of all who work for each other; more for what turned out dear."""
    if not budget.amount:
        return budget.remaining
    if task.options.budget and budget.resource == "money":
        return task.options.budget - peer.home.tasks.sum_task_usage(task)[1]
    roster = get_authorization(peer).roster
    others = sum(
        one.active
        and one.name != peer.name
        and any(role.startswith(SQUAD_ROLE_PREFIX) for role in one.roles)
        for one in (roster.members if roster else ())
    )
    slots = peer.settings.work.slots * (1 + max(others, 1))
    spent = peer.home.tasks.sum_task_usage(task)[_RESOURCES.index(budget.resource)]
    return max(-(-budget.amount // slots), 2 * spent)


def reserve_allowance(peer: Context, task: Task, allowance: Allowance) -> None:
    """Reserve the share of an attempt that another peer has now; inside a transaction."""
    if any(allowance):
        said = [task.id, task.attempt, task.assignee, peer.clock.wall_ms(), allowance]
        peer.home.state.put(_RESERVATION_KEY_PREFIX + task.lease_id, canonical.encode(said))
    for one in _load_reservations(peer):
        if not peer.home.tasks.exists(one.task):
            peer.home.state.delete(f"{_RESERVATION_KEY_PREFIX}{one.task}:{one.attempt}")


def release_allowance(peer: Context, task: Task, worker: str, attempt: int) -> Allowance:
    """A peer has told the cost of its attempts up to one, whose share this returns."""
    found = (0, 0)
    for one in _load_reservations(peer):
        if (one.task, one.worker) == (task.id, worker) and one.attempt <= attempt:
            peer.home.state.delete(f"{_RESERVATION_KEY_PREFIX}{one.task}:{one.attempt}")
            found = one.allowance if one.attempt == attempt else found
    return found


def _load_reservations(peer: Context) -> list[_Reservation]:
    state = peer.home.state
    found = [
        state.get_bytes(_RESERVATION_KEY_PREFIX + grant)
        for grant in state.list_suffixes(_RESERVATION_KEY_PREFIX)
    ]
    return [_Reservation(*json.loads(one)) for one in found if one]


def _list_budgets(peer: Context, task: Task) -> Iterator[Budget]:
    now = peer.clock.wall_ms()
    tasks = peer.home.tasks
    shares = _load_reservations(peer)
    away = {(one.id, one.attempt): one for one in tasks.list_dispatched()} if shares else {}
    for place, what in enumerate(_RESOURCES):
        for budget in get_authorization(peer).policy.get_budgets(what):
            since = now - budget.ms
            held = sum(
                one.allowance[place]
                for one in shares
                if one.reserved_at_ms >= since or one[:2] in away
            )
            left = budget.amount - tasks.sum_usage(since)[place] - held
            why = f"the charter's budget of {what} is used up{' or with others' * bool(held)}"
            yield Budget(what, left, why, refills=True, amount=budget.amount, reserved=held)
    for cause in tasks.list_ancestry(task):
        options = cause.options
        why = f"the budget of {cause.id[:8]} is used up"
        if options.tokens:
            left = options.tokens - tasks.sum_task_usage(cause)[0]
            yield Budget("tokens", left, f"{why} ({options.tokens} tokens)", refills=False)
        if options.budget and not options.every:
            left = options.budget - tasks.sum_task_usage(cause)[1]
            yield Budget("money", left, f"{why} ({format_dollars(options.budget)})", refills=False)


def format_dollars(micro_usd: int) -> str:
    """An amount of money as people write it: `$0.42`, and `$0.0042` where that would be nothing."""
    whole = micro_usd / 1_000_000
    return f"${whole:.2f}" if whole >= 0.01 or not micro_usd else f"${max(whole, 0.0001):.4f}"
