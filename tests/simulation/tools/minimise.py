"""Shrink a failing simulation plan to a small one that fails in the same way.

"The same way" means a violation from the same checker. The search is deterministic and makes at
most `max_runs` runs. Each stage may use half of the remaining budget, so every stage gets a turn.
Rounds are reduced first, because that makes all later runs cheaper. Faults, messages and peers are
then removed by delta debugging (`ddmin`, Zeller and Hildebrandt 2002).

Any run that ends too early violates the invariants that only hold eventually. If the original
violation is in the last round, the quiet phase therefore keeps its length. Otherwise, a run that
fails only in its last round does not count as the same failure.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from tests.simulation.simulator.faults import load_faults
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import RunResult, Violation

MAX_RUNS = 400
_MAX_PASSES = 4


def minimise_plan(
    plan: Plan,
    simulate: Callable[[Plan], RunResult],
    max_runs: int = MAX_RUNS,
    on_progress: Callable[[int, RunResult], None] | None = None,
) -> Plan:
    """Return the smallest plan found that fails like `plan`, or `plan` itself if it passes.

    Args:
        plan: The plan to shrink.
        simulate: Runs a plan.
        max_runs: The maximum number of runs.
        on_progress: Called after each run with the run count and the smallest failing result so
            far.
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


def ddmin[T](items: Sequence[T], fails: Callable[[list[T]], bool]) -> list[T]:
    """Return a failing subset of `items` from which no single item can be removed.

    `items` must be known to fail. The search is deterministic. Once `fails` only returns False, it
    ends within twice as many calls as there are items left.
    """
    remaining = list(items)
    parts = 2
    if not remaining or fails([]):
        return []
    while len(remaining) >= 2:
        size = -(-len(remaining) // parts)
        chunks = [remaining[index : index + size] for index in range(0, len(remaining), size)]
        complements = [
            remaining[: index * size] + remaining[(index + 1) * size :]
            for index in range(len(chunks))
            if len(chunks) > 2  # With two chunks, each is the other's complement.
        ]
        smaller = next((part for part in [*chunks, *complements] if fails(part)), None)
        if smaller is not None:
            parts = 2 if len(smaller) <= size else max(parts - 1, 2)
            remaining = smaller
        elif size == 1:
            break
        else:
            parts = min(parts * 2, len(remaining))
    return remaining


class _Search:
    """The state of a minimisation: the smallest failing plan, its result and the run budget."""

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
        """The targeted violation in the result of the smallest plan."""
        return next(
            violation for violation in self.result.violations if self._is_same_checker(violation)
        )

    def allow_half_of_budget(self) -> None:
        """Let the next stage use half of the remaining runs."""
        self._allowed = self._runs + -(-(self._max_runs - self._runs) // 2)

    def attempt(self, plan: Plan, exactly: bool = False) -> bool:
        """Adopt a plan if it fails in the same way, or with an identical violation if `exactly`."""
        if self._runs >= self._allowed:
            return False
        self._runs += 1
        result = self._simulate(plan)
        matches = [violation for violation in result.violations if self._is_same_checker(violation)]
        if exactly:
            matches = [violation for violation in matches if violation == self.violation]
        elif not self.fails_in_last_round:
            matches = [
                violation for violation in matches if not _is_in_last_round(result, violation)
            ]
        if matches:
            self.best = plan
            self.result = result
        if self._on_progress is not None:
            self._on_progress(self._runs, self.result)
        return bool(matches)

    def _is_same_checker(self, violation: Violation) -> bool:
        return self.target is not None and violation.checker == self.target.checker


def _is_in_last_round(result: RunResult, violation: Violation) -> bool:
    return violation.round >= result.ticks + result.quiet - 1


def _shrink_rounds(search: _Search) -> None:
    """Drop the rounds after the violation, then bisect for the fewest rounds that still fail."""
    ticks, _ = search.best.count_rounds()
    if 0 < (needed := search.violation.round + 1) < ticks:
        search.attempt(replace(search.best, ticks=needed))
    low = 1
    high = search.best.count_rounds()[0]
    while low < high:
        middle = (low + high) // 2
        if search.attempt(replace(search.best, ticks=middle)):
            high = middle
        else:
            low = middle + 1


def _shrink_faults(search: _Search) -> None:
    """Restrict the plan to the faults that were injected, then remove as many as possible."""

    def fails(subset: list[str]) -> bool:
        return search.attempt(replace(search.best, only=frozenset(subset)))

    # A fault that changes something but reports None is only in the list of possible keys.
    for keys in (
        [fault.key for fault in search.result.injected_faults],
        _list_possible_fault_keys(search),
    ):
        if fails(keys):
            ddmin(keys, fails)
            return


def _list_possible_fault_keys(search: _Search) -> list[str]:
    """Return the key of every fault that the plan could inject, in time order."""
    plan = search.best
    ticks, _ = plan.count_rounds()
    faults = dict.fromkeys(plan.get_fault_rates(load_faults()))
    faults |= dict.fromkeys(event["fault"] for event in plan.scenario.at)
    names = search.result.names
    keys = (f"{name}:{slot}:{fault}" for slot in range(ticks) for name in names for fault in faults)
    return [key for key in keys if plan.allows_fault(key)]


def _shrink_messages(search: _Search) -> None:
    """Remove as many message slots as possible."""
    ticks, _ = search.best.count_rounds()
    slots = [f"{name}:{slot}" for slot in range(ticks) for name in search.result.names]
    if search.best.messages is not None:
        slots = [slot for slot in slots if slot in search.best.messages]

    def fails(subset: list[str]) -> bool:
        return search.attempt(replace(search.best, messages=frozenset(subset)))

    if fails(slots):
        ddmin(slots, fails)


def _shrink_peers(search: _Search) -> None:
    """Remove as many peers as possible, keeping at least one."""
    names = search.best.list_peer_names()

    def fails(subset: list[str]) -> bool:
        return bool(subset) and search.attempt(replace(search.best, names=tuple(subset)))

    ddmin(names, fails)


def _shrink_quiet_phase(search: _Search) -> None:
    """Drop the quiet rounds that follow a violation in an earlier round."""
    if search.fails_in_last_round:
        return
    ticks, quiet = search.best.count_rounds()
    needed = max(search.violation.round + 1 - ticks, 0)
    if needed < quiet:
        search.attempt(replace(search.best, quiet=needed), exactly=True)
