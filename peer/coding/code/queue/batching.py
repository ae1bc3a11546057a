"""Choose the results that a merge queue checks together, without any I/O.

A *batch* is a stack of results, one commit each, that is checked at the top and lands as a whole.
If it fails, bisection finds a *suspect*. The other results land without it, and it is then checked
alone. Only a batch of one can send a result back to its agent, so a misled search blames no task.

The planner's state only saves time. A worker that is killed starts again with a full batch.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Literal, NamedTuple

MAX_BATCH_SIZE = 64

# A result is on the stack, has left the queue (as after a conflict), or waits for a later batch.
Placement = Literal["stacked", "removed", "deferred"]


class Candidate(NamedTuple):
    """A result that waits in a merge queue.

    Attributes:
        id: Its task's ID.
        group: Only results with equal values share a batch.
        predecessors: The tasks that must be below it in the stack.
        keeps_order: Whether later results may build on it, so that none may overtake it.
    """

    id: str
    group: Hashable = None
    predecessors: frozenset[str] = frozenset()
    keeps_order: bool = False


class BatchPlanner:
    """Fills the batches of one merge queue, and adapts them to earlier failures."""

    def __init__(self) -> None:
        self._size = MAX_BATCH_SIZE
        self._suspects: set[str] = set()
        self._has_failed = False

    @property
    def is_searching(self) -> bool:
        """Whether the next batch depends on a failure that only this planner knows."""
        return self._has_failed or bool(self._suspects)

    def fill_batch(
        self, candidates: Sequence[Candidate], stack: Callable[[str], Placement]
    ) -> list[str]:
        """Return the IDs of the next batch, from the bottom to the top.

        Args:
            candidates: The waiting results, in the queue's order.
            stack: Tries to put the result with an ID on top of those that it has stacked so far.
        """
        self._suspects &= {candidate.id for candidate in candidates}
        suspects = [
            candidate
            for candidate in candidates
            if candidate.id in self._suspects and not candidate.keeps_order
        ]
        ordered = [candidate for candidate in candidates if candidate.keeps_order]
        others = [candidate for candidate in candidates if candidate not in (*suspects, *ordered)]
        rest = (*others, *suspects) if self._has_failed else (*suspects, *others)
        batch: list[Candidate] = []
        seen: set[str] = set()
        for candidate in (*ordered, *rest):
            if not candidate.predecessors <= seen:
                continue
            seen.add(candidate.id)
            placement = stack(candidate.id) if self._fits(batch, candidate) else "deferred"
            if placement == "stacked":
                batch.append(candidate)
            elif placement == "deferred" and candidate.keeps_order:
                break
        return [member.id for member in batch]

    def _fits(self, batch: Sequence[Candidate], candidate: Candidate) -> bool:
        if not candidate.predecessors <= {member.id for member in batch}:
            return False
        return not batch or (
            len(batch) < self._size
            and candidate.group == batch[0].group
            and self._suspects.isdisjoint((batch[0].id, candidate.id))
        )

    def bisect_failure(self, ids: Sequence[str], fails_at: Callable[[int], bool]) -> None:
        """Set aside the first result with which a check fails.

        Args:
            ids: The stacked results that need the check, which has failed with all of them.
            fails_at: Runs the check on the stack up to and including a position in `ids`.
        """
        position = bisect_left(range(len(ids) - 1), True, key=fails_at)
        self._suspects.add(ids[position])
        if self._has_failed and len(ids) > 1:  # One bad result is no reason for smaller batches.
            self._size = max(position, len(ids) // 2)
        self._has_failed = True

    def record_error(self, ids: Sequence[str]) -> None:
        """Halve a batch that could not be checked, since any of its results may be the cause."""
        self._size = max(1, len(ids) // 2)
        self._has_failed = True

    def record_verdict(self, ids: Iterable[str], *, has_passed: bool) -> None:
        """Note that a batch has left the queue, and double the size after a pass."""
        self._suspects.difference_update(ids)
        self._has_failed = False
        if has_passed:
            self._size = min(2 * self._size, MAX_BATCH_SIZE)
