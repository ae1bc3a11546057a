"""Tests that `SeededRng` is reproducible, unbiased and independent between generators."""

from __future__ import annotations

from collections import Counter
from hashlib import blake2b
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.simulation.rng import BLOCK_BYTES
from tests.simulation.simulator.rng import SeededRng

LABELS = st.lists(st.text() | st.integers(), max_size=4)


def compute_chi_squared(counts: Counter[int], expected: list[float]) -> float:
    return sum((counts[value] - mean) ** 2 / mean for value, mean in enumerate(expected))


def test_seeded_rng_matches_golden_values() -> None:
    """A change here would alter the run of every saved seed."""
    assert (
        SeededRng(7, "core", 12, "kill").random_bytes(16).hex()
        == "38cd8a22fffd814134a06953221e7189"
    )
    assert SeededRng("é", -3).random_bytes(70)[-8:].hex() == "254c17ff74288b56"
    rng = SeededRng(1)
    assert [rng.randrange(1000) for _ in range(6)] == [286, 607, 442, 882, 315, 594]
    assert [rng.randrange(10**12) for _ in range(2)] == [607257979637, 888656330915]
    rng = SeededRng(1)
    hits = [index for index in range(160) if rng.roll_permille(50)]
    assert hits == [29, 61, 79, 86, 99, 104, 139, 144, 149, 151, 156, 157]
    assert "".join(SeededRng("pick").sample("abcdefgh", 8)) == "fceabhdg"
    assert SeededRng("pick").sample(range(100), 5) == [37, 16, 91, 53, 60]


def test_random_bytes_are_blake2b_of_labels_and_counter() -> None:
    blocks = [blake2b(b"7,'core','\\xe9',#%d" % index).digest() for index in range(3)]
    assert SeededRng(7, "core", "é").random_bytes(3 * BLOCK_BYTES) == b"".join(blocks)


@pytest.mark.integration
@given(LABELS, st.lists(st.integers(0, 200)))
def test_random_byte_stream_is_independent_of_chunk_sizes(
    labels: list[str | int], sizes: list[int]
) -> None:
    rng = SeededRng(*labels)
    parts = [rng.random_bytes(size) for size in sizes]
    assert list(map(len, parts)) == sizes
    assert b"".join(parts) == SeededRng(*labels).random_bytes(sum(sizes))


@pytest.mark.integration
@given(LABELS, LABELS, st.integers(0, 300))
def test_forked_rng_is_independent_of_earlier_draws(
    labels: list[str | int], extra_labels: list[str | int], size: int
) -> None:
    parent = SeededRng(*labels)
    before = parent.fork(*extra_labels).random_bytes(32)
    parent.random_bytes(size)
    parent.roll_permille(500)
    assert (
        parent.fork(*extra_labels).random_bytes(32)
        == before
        == SeededRng(*labels, *extra_labels).random_bytes(32)
    )


@given(LABELS, LABELS)
def test_random_generators_are_equal_only_if_their_seed_labels_are_equal(
    first: list[str | int], second: list[str | int]
) -> None:
    assert (SeededRng(*first).random_bytes(16) == SeededRng(*second).random_bytes(16)) == (
        first == second
    )


def test_integer_and_string_seed_labels_give_different_random_streams() -> None:
    variants: list[tuple[str | int, ...]] = [
        (1, 2),
        ("1", 2),
        (12,),
        ("1,2",),
        ("1", "2"),
        (1, "2,"),
    ]
    assert len({SeededRng(*labels).random_bytes(16) for labels in variants}) == len(variants)


@given(LABELS, st.integers(1, 2**80))
def test_randrange_stays_below_its_bound(labels: list[str | int], stop: int) -> None:
    assert 0 <= SeededRng(*labels).randrange(stop) < stop


@pytest.mark.parametrize("stop", [2, 3, 6, 10, 100, 257])
def test_randrange_is_uniform(stop: int) -> None:
    rng = SeededRng("fair", stop)
    draws = 200 * stop
    counts = Counter(rng.randrange(stop) for _ in range(draws))
    freedom = stop - 1
    assert compute_chi_squared(counts, [200.0] * stop) < freedom + 4 * (2 * freedom) ** 0.5 + 4


@pytest.mark.parametrize("permille", [1, 10, 333, 500, 999])
def test_roll_permille_succeeds_at_the_requested_rate(permille: int) -> None:
    rng = SeededRng("hits", permille)
    draws = 100_000
    hits = sum(rng.roll_permille(permille) for _ in range(draws))
    mean = draws * permille / 1000
    assert abs(hits - mean) < 4 * (mean * (1 - permille / 1000)) ** 0.5 + 1


def test_roll_permille_is_always_false_at_0_and_true_at_1000() -> None:
    rng = SeededRng("ends")
    assert not any(rng.roll_permille(0) for _ in range(10_000))
    assert all(rng.roll_permille(1000) for _ in range(10_000))


def test_consecutive_random_numbers_are_uncorrelated() -> None:
    rng = SeededRng("pairs")
    pairs = Counter(a * 4 + b for a, b in pairwise(rng.randrange(4) for _ in range(16_001)))
    assert compute_chi_squared(pairs, [1000.0] * 16) < 15 + 4 * 30**0.5 + 4


@pytest.mark.integration
@given(LABELS, st.lists(st.integers(), unique=True, max_size=30), st.data())
def test_sample_returns_distinct_elements_of_the_input(
    labels: list[str | int], options: list[int], data: st.DataObject
) -> None:
    count = data.draw(st.integers(0, len(options)))
    sample = SeededRng(*labels).sample(options, count)
    assert len(sample) == len(set(sample)) == count
    assert set(sample) <= set(options)
    assert sorted(SeededRng(*labels).sample(options, len(options))) == sorted(options)
    if options:
        assert SeededRng(*labels).choice(options) in options


def test_sample_produces_every_permutation_equally_often() -> None:
    orders = Counter("".join(SeededRng(seed).sample("abcd", 4)) for seed in range(4_800))
    assert len(orders) == 24
    assert max(orders.values()) < 270
    assert min(orders.values()) > 140


def test_empty_range_or_invalid_sample_size_raises_value_error() -> None:
    for impossible in (
        lambda: SeededRng(1).randrange(0),
        lambda: SeededRng(1).choice([]),
        lambda: SeededRng(1).sample([1], 2),
        lambda: SeededRng(1).sample([1], -1),
    ):
        with pytest.raises(ValueError, match=r"must be positive|cannot sample"):
            impossible()
