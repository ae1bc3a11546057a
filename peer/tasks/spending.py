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
from peer.governance.in_force import authorization
from peer.storage.tasks import Task
from protocol import canonical
from protocol.governance.documents import SQUAD
from protocol.records import record

_RESERVED = "reserved:"  # before `ID:ATTEMPT`, in the home's state
_WHAT = ("tokens", "money")
Share = tuple[int, int]  # of these; 0: nothing bounds it


@record
class Budget:
    """What is `left` of a budget of tokens, or of money in millionths; `why` nothing goes on then.

    `refills`: there is more as time passes. `amount`: all of it, where it is a charter's;
    `reserved`: what other peers may still spend, which is not left.
    """

    what: str
    left: int
    why: str
    refills: bool
    amount: int = 0
    reserved: int = 0


class _Reserved(NamedTuple):
    task: str
    attempt: int
    worker: str
    at: int
    share: Share


def used_up(peer: Context, task: Task) -> Budget | None:
    """A budget of which nothing is left; None: the agent of a task may begin, or go on."""
    return next((one for one in _budgets(peer, task) if one.left <= 0), None)


def micros_left(peer: Context, task: Task) -> int:
    """What the agent of a task may cost, in millionths of a dollar; 0: nothing bounds that."""
    return min((one.left for one in _budgets(peer, task) if one.what == "money"), default=0)


def share(peer: Context, task: Task) -> Share:
    """What another peer may spend on the next attempt at a task."""
    parts = [(one.what, min(one.left, _part(peer, task, one))) for one in _budgets(peer, task)]
    tokens, micros = (
        min((max(part, 1) for of, part in parts if of == what), default=0) for what in _WHAT
    )
    return tokens, micros


def is_shared_out(peer: Context, task: Task) -> bool:
    """Whether a task waits until others have told their costs: the last share is for my agents."""
    return any(one.reserved and one.left <= _part(peer, task, one) for one in _budgets(peer, task))


def _part(peer: Context, task: Task, budget: Budget) -> int:
    """As much for each slot of all who work for each other; more for what turned out dear."""
    if not budget.amount:
        return budget.left
    if task.options.budget and budget.what == "money":
        return task.options.budget - peer.home.tasks.spent_on(task)[1]
    roster = authorization(peer).roster
    others = sum(
        one.active and one.name != peer.name and any(role.startswith(SQUAD) for role in one.roles)
        for one in (roster.members if roster else ())
    )
    slots = peer.settings.work.slots * (1 + max(others, 1))
    spent = peer.home.tasks.spent_on(task)[_WHAT.index(budget.what)]
    return max(-(-budget.amount // slots), 2 * spent)


def reserve(peer: Context, task: Task, given: Share) -> None:
    """Reserve the share of an attempt that another peer has now; inside a transaction."""
    if any(given):
        said = [task.id, task.attempt, task.worker, peer.clock.wall_ms(), given]
        peer.home.state.put(_RESERVED + task.grant, canonical.encode(said))
    for one in _reserved(peer):
        if not peer.home.tasks.has(one.task):
            peer.home.state.forget(f"{_RESERVED}{one.task}:{one.attempt}")


def release(peer: Context, task: Task, worker: str, attempt: int) -> Share:
    """A peer has told the cost of its attempts up to one, whose share this returns."""
    found = (0, 0)
    for one in _reserved(peer):
        if (one.task, one.worker) == (task.id, worker) and one.attempt <= attempt:
            peer.home.state.forget(f"{_RESERVED}{one.task}:{one.attempt}")
            found = one.share if one.attempt == attempt else found
    return found


def _reserved(peer: Context) -> list[_Reserved]:
    state = peer.home.state
    found = [state.data(_RESERVED + grant) for grant in state.flags(_RESERVED)]
    return [_Reserved(*json.loads(one)) for one in found if one]


def _budgets(peer: Context, task: Task) -> Iterator[Budget]:
    now, tasks, shares = peer.clock.wall_ms(), peer.home.tasks, _reserved(peer)
    away = {(one.id, one.attempt): one for one in tasks.with_others()} if shares else {}
    for place, what in enumerate(_WHAT):
        for budget in authorization(peer).policy.budgets(what):
            since = now - budget.ms
            held = sum(one.share[place] for one in shares if one.at >= since or one[:2] in away)
            left = budget.amount - tasks.spent(since)[place] - held
            why = f"the charter's budget of {what} is used up{' or with others' * bool(held)}"
            yield Budget(what, left, why, refills=True, amount=budget.amount, reserved=held)
    for cause in tasks.causes(task):
        options, why = cause.options, f"the budget of {cause.id[:8]} is used up"
        if options.tokens:
            left = options.tokens - tasks.spent_on(cause)[0]
            yield Budget("tokens", left, f"{why} ({options.tokens} tokens)", refills=False)
        if options.budget and not options.every:
            left = options.budget - tasks.spent_on(cause)[1]
            yield Budget("money", left, f"{why} ({dollars(options.budget)})", refills=False)


def dollars(micros: int) -> str:
    """An amount of money as people write it: `$0.42`, and `$0.0042` where that would be nothing."""
    whole = micros / 1_000_000
    return f"${whole:.2f}" if whole >= 0.01 or not micros else f"${max(whole, 0.0001):.4f}"
