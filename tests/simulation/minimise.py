"""From a long run that goes wrong to a short one that goes wrong in the same way.

Rules: "the same" is the same checker. Deterministic: equal plans, equal answers. Bounded: at most
`runs_max` runs, of which a stage takes half of what is left, so that every stage has its turn.
Less time comes first, because everything after it is then cheaper; strikes, messages and peers are
thinned out by delta debugging (Zeller and Hildebrandt 2002, `ddmin`).

A promise that has to hold *in the end* is broken by every run that ends too early. So where the
violation stands in the last round, the quiet phase stays as long as it is; and where it stands
earlier, a run that fails only in its last round is another matter.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TypeVar

from peer.simulation.plan import Plan
from peer.simulation.results import RunResult, Violation

MAX_RUNS = 400
_MAX_PASSES = 4
T = TypeVar("T")


def minimise_plan(
    plan: Plan,
    simulate: Callable[[Plan], RunResult],
    max_runs: int = MAX_RUNS,
    on_progress: Callable[[int, RunResult], None] | None = None,
) -> Plan:
    """The smallest plan found that fails as `plan` does; `plan` itself where it does not fail.

    `watch(runs, outcome)` is called after every run with the smallest failing outcome so far.
    """
    search = _Search(plan, simulate, max_runs, on_progress)
    if search.target is None:
        return plan
    for _ in range(_MAX_PASSES):
        before = search.best
        for stage in (_shrink_rounds, _shrink_faults, _shrink_messages, _shrink_peers):
            search.allow_half_of_budget()
            stage(search)
        if search.best == before:
            break
    search.allow_half_of_budget()
    _shrink_quiet_phase(search)
    return search.best


def ddmin(items: Sequence[T], fails: Callable[[list[T]], bool]) -> list[T]:
    """A part of `items` that still fails and none of whose items can be left out alone.

    `items` are known to fail. Deterministic; after `fails` has begun to say no to everything it
    ends within twice as many calls as items are left.
    """
    left = list(items)
    parts = 2
    if not left or fails([]):
        return []
    while len(left) >= 2:
        size = -(-len(left) // parts)
        chunks = [left[at : at + size] for at in range(0, len(left), size)]
        rests = [
            left[: at * size] + left[(at + 1) * size :]
            for at in range(len(chunks))
            if len(chunks) > 2  # of two, each is the rest of the other
        ]
        smaller = next((part for part in [*chunks, *rests] if fails(part)), None)
        if smaller is not None:
            parts = 2 if len(smaller) <= size else max(parts - 1, 2)
            left = smaller
        elif size == 1:
            break
        else:
            parts = min(parts * 2, len(left))
    return left


class _Search:
    """The best plan so far, its outcome, and what may still be spent."""

    def __init__(
        self,
        plan: Plan,
        simulate: Callable[[Plan], RunResult],
        max_runs: int,
        on_progress: Callable[[int, RunResult], None] | None,
    ) -> None:
        self._simulate = simulate
        self._on_progress = on_progress
        self._runs = 1
        self._max_runs = max_runs
        self._allowed = max_runs
        self.best = plan
        self.result = simulate(plan)
        self.target = next(iter(self.result.violations), None)
        self.fails_in_last_round = self.target is not None and _is_in_last_round(
            self.result, self.target
        )

    @property
    def violation(self) -> Violation:
        """The violation of the best plan that this is about."""
        return next(v for v in self.result.violations if self._is_same_checker(v))

    def allow_half_of_budget(self) -> None:
        """The next stage may spend half of the runs that are left."""
        self._allowed = self._runs + -(-(self._max_runs - self._runs) // 2)

    def attempt(self, plan: Plan, exactly: bool = False) -> bool:
        """Take `plan` if it fails in the same way; `exactly`: word for word."""
        if self._runs >= self._allowed:
            return False
        self._runs += 1
        outcome = self._simulate(plan)
        found = [v for v in outcome.violations if self._is_same_checker(v)]
        if exactly:
            found = [v for v in found if v == self.violation]
        elif not self.fails_in_last_round:
            found = [v for v in found if not _is_in_last_round(outcome, v)]
        if found:
            self.best = plan
            self.result = outcome
        if self._on_progress is not None:
            self._on_progress(self._runs, self.result)
        return bool(found)

    def _is_same_checker(self, violation: Violation) -> bool:
        return self.target is not None and violation.checker == self.target.checker


def _is_in_last_round(result: RunResult, violation: Violation) -> bool:
    return violation.round >= result.ticks + result.quiet - 1


def _shrink_rounds(search: _Search) -> None:
    """Stop after the violation; then the shortest time that bisection finds."""
    ticks, _ = search.best.count_rounds()
    if 0 < (enough := search.violation.round + 1) < ticks:
        search.attempt(replace(search.best, ticks=enough))
    low = 1
    high = search.best.count_rounds()[0]
    while low < high:
        middle = (low + high) // 2
        if search.attempt(replace(search.best, ticks=middle)):
            high = middle
        else:
            low = middle + 1


def _shrink_faults(search: _Search) -> None:
    """Only what struck may strike, and less and less of it."""

    def fails(some: list[str]) -> bool:
        return search.attempt(replace(search.best, only=frozenset(some)))

    # A fault that changes something and then says that nothing happened is among the wanted only.
    for keys in (
        [strike.key for strike in search.result.strikes],
        _list_possible_fault_keys(search),
    ):
        if fails(keys):
            ddmin(keys, fails)
            return


def _list_possible_fault_keys(search: _Search) -> list[str]:
    """Every key that might strike, by time."""
    plan = search.best
    ticks, _ = plan.count_rounds()
    faults = dict.fromkeys(plan.get_fault_rates())
    faults |= dict.fromkeys(event["fault"] for event in plan.scenario.at)
    names = search.result.names
    keys = (f"{name}:{slot}:{fault}" for slot in range(ticks) for name in names for fault in faults)
    return [key for key in keys if plan.allows_fault(key)]


def _shrink_messages(search: _Search) -> None:
    """Fewer slots in which messages are written."""
    ticks, _ = search.best.count_rounds()
    slots = [f"{name}:{slot}" for slot in range(ticks) for name in search.result.names]
    if search.best.messages is not None:
        slots = [slot for slot in slots if slot in search.best.messages]

    def fails(some: list[str]) -> bool:
        return search.attempt(replace(search.best, messages=frozenset(some)))

    if fails(slots):
        ddmin(slots, fails)


def _shrink_peers(search: _Search) -> None:
    """Fewer peers, but one."""
    names = search.best.list_peer_names()

    def fails(some: list[str]) -> bool:
        return bool(some) and search.attempt(replace(search.best, names=tuple(some)))

    ddmin(names, fails)


def _shrink_quiet_phase(search: _Search) -> None:
    """No quiet phase after a violation that did not wait for its end."""
    if search.fails_in_last_round:
        return
    ticks, quiet = search.best.count_rounds()
    enough = max(search.violation.round + 1 - ticks, 0)
    if enough < quiet:
        search.attempt(replace(search.best, quiet=enough), exactly=True)
