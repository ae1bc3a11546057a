"""The planner lands good results in few checks, and blames a result only when it is alone."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from hypothesis import given
from hypothesis import strategies as st

from peer.coding.code.queue.batching import MAX_BATCH_SIZE, BatchPlanner, Candidate

NAMES = [str(number) for number in range(30)]


def fill(candidates: Sequence[Candidate], planner: BatchPlanner | None = None) -> list[str]:
    return (planner or BatchPlanner()).fill_batch(candidates, lambda _: "stacked")


def drain(bad: Collection[str], *, keeps_order: bool = False) -> tuple[list[str], int]:
    """Return the results that land, and the number of checked trees."""
    planner = BatchPlanner()
    waiting = [Candidate(name, keeps_order=keeps_order) for name in NAMES]
    landed: list[str] = []
    trees: set[frozenset[str]] = set()

    def fails_at(position: int) -> bool:
        tree = frozenset([*landed, *batch[: position + 1]])
        trees.add(tree)
        return not tree.isdisjoint(bad)

    while batch := fill(waiting, planner):
        has_passed = not fails_at(len(batch) - 1)
        if has_passed or len(batch) == 1:
            planner.record_verdict(batch, has_passed=has_passed)
            landed += batch if has_passed else []
            waiting = [candidate for candidate in waiting if candidate.id not in batch]
        else:
            planner.bisect_failure(batch, fails_at)
    assert not waiting
    assert not planner.is_searching
    return landed, len(trees)


def test_thirty_results_need_one_tree_or_seven_with_a_bad_result() -> None:
    assert drain(()) == (NAMES, 1)
    assert max(drain([name])[1] for name in NAMES) == 7


def test_batches_shrink_if_all_results_are_bad() -> None:
    assert drain(NAMES)[1] <= 2 * len(NAMES)


@given(st.sets(st.sampled_from(NAMES)), st.booleans())
def test_exactly_the_good_results_land_in_order(bad: set[str], keeps_order: bool) -> None:
    assert drain(bad, keeps_order=keeps_order)[0] == [name for name in NAMES if name not in bad]


def test_result_of_another_group_is_overtaken_unless_others_may_build_on_it() -> None:
    candidates = [Candidate("a"), Candidate("b", "confined"), Candidate("c")]
    assert fill(candidates) == ["a", "c"]
    assert fill([candidate._replace(keeps_order=True) for candidate in candidates]) == ["a"]


def test_result_joins_only_above_its_predecessors() -> None:
    dependents = [Candidate("b", None, frozenset("a")), Candidate("c", None, frozenset("x"))]
    assert fill([Candidate("a"), *dependents]) == ["a", "b"]


def test_size_is_limited_halved_by_an_error_and_doubled_by_a_pass() -> None:
    candidates = [Candidate(str(number)) for number in range(100)]
    planner = BatchPlanner()
    planner.record_error(fill(candidates, planner))
    assert len(fill(candidates, planner)) == MAX_BATCH_SIZE // 2
    planner.record_verdict((), has_passed=True)
    assert len(fill(candidates, planner)) == MAX_BATCH_SIZE
