"""Chance: the same everywhere and for ever, fair, and independent of what else is drawn."""

from __future__ import annotations

from collections import Counter
from hashlib import blake2b
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.simulation.rng import BLOCK_BYTES, SeededRng

WORDS = st.lists(st.text() | st.integers(), max_size=4)


def chi_squared(counts: Counter[int], expected: list[float]) -> float:
    return sum((counts[n] - mean) ** 2 / mean for n, mean in enumerate(expected))


def test_the_numbers_are_those_that_every_python_draws() -> None:
    """Golden: a change here makes every kept seed another story."""
    assert (
        SeededRng(7, "core", 12, "kill").random_bytes(16).hex()
        == "38cd8a22fffd814134a06953221e7189"
    )
    assert SeededRng("é", -3).random_bytes(70)[-8:].hex() == "254c17ff74288b56"
    chance = SeededRng(1)
    assert [chance.randrange(1000) for _ in range(6)] == [286, 607, 442, 882, 315, 594]
    assert [chance.randrange(10**12) for _ in range(2)] == [607257979637, 888656330915]
    chance = SeededRng(1)
    hits = [n for n in range(160) if chance.roll_permille(50)]
    assert hits == [29, 61, 79, 86, 99, 104, 139, 144, 149, 151, 156, 157]
    assert "".join(SeededRng("pick").sample("abcdefgh", 8)) == "fceabhdg"
    assert SeededRng("pick").sample(range(100), 5) == [37, 16, 91, 53, 60]


def test_it_is_blake2b_of_the_words_and_a_counter() -> None:
    blocks = [blake2b(b"7,'core','\\xe9',#%d" % n).digest() for n in range(3)]
    assert SeededRng(7, "core", "é").random_bytes(3 * BLOCK_BYTES) == b"".join(blocks)


@given(WORDS, st.lists(st.integers(0, 200)))
def test_bytes_come_in_one_order_however_they_are_asked_for(
    words: list[str | int], sizes: list[int]
) -> None:
    chance = SeededRng(*words)
    parts = [chance.random_bytes(size) for size in sizes]
    assert list(map(len, parts)) == sizes
    assert b"".join(parts) == SeededRng(*words).random_bytes(sum(sizes))


@given(WORDS, WORDS, st.integers(0, 300))
def test_a_fork_does_not_depend_on_what_was_drawn(
    words: list[str | int], more: list[str | int], size: int
) -> None:
    parent = SeededRng(*words)
    before = parent.fork(*more).random_bytes(32)
    parent.random_bytes(size)
    parent.roll_permille(500)
    assert (
        parent.fork(*more).random_bytes(32) == before == SeededRng(*words, *more).random_bytes(32)
    )


@given(WORDS, WORDS)
def test_other_words_are_another_chance(one: list[str | int], other: list[str | int]) -> None:
    assert (SeededRng(*one).random_bytes(16) == SeededRng(*other).random_bytes(16)) == (
        one == other
    )


def test_numbers_and_their_spelling_have_nothing_in_common() -> None:
    spellings: list[tuple[str | int, ...]] = [
        (1, 2),
        ("1", 2),
        (12,),
        ("1,2",),
        ("1", "2"),
        (1, "2,"),
    ]
    assert len({SeededRng(*words).random_bytes(16) for words in spellings}) == len(spellings)


@given(WORDS, st.integers(1, 2**80))
def test_a_number_is_below_its_bound(words: list[str | int], n: int) -> None:
    assert 0 <= SeededRng(*words).randrange(n) < n


@pytest.mark.parametrize("n", [2, 3, 6, 10, 100, 257])
def test_every_number_is_equally_likely(n: int) -> None:
    chance = SeededRng("fair", n)
    draws = 200 * n
    counts = Counter(chance.randrange(n) for _ in range(draws))
    freedom = n - 1
    assert chi_squared(counts, [200.0] * n) < freedom + 4 * (2 * freedom) ** 0.5 + 4


@pytest.mark.parametrize("permille", [1, 10, 333, 500, 999])
def test_it_hits_as_often_as_said(permille: int) -> None:
    chance = SeededRng("hits", permille)
    draws = 100_000
    hits = sum(chance.roll_permille(permille) for _ in range(draws))
    mean = draws * permille / 1000
    assert abs(hits - mean) < 4 * (mean * (1 - permille / 1000)) ** 0.5 + 1


def test_it_never_hits_at_zero_and_always_at_a_thousand() -> None:
    chance = SeededRng("ends")
    assert not any(chance.roll_permille(0) for _ in range(10_000))
    assert all(chance.roll_permille(1000) for _ in range(10_000))


def test_numbers_drawn_one_after_the_other_are_not_correlated() -> None:
    chance = SeededRng("pairs")
    pairs = Counter(a * 4 + b for a, b in pairwise(chance.randrange(4) for _ in range(16_001)))
    assert chi_squared(pairs, [1000.0] * 16) < 15 + 4 * 30**0.5 + 4


@given(WORDS, st.lists(st.integers(), unique=True, max_size=30), st.data())
def test_a_sample_holds_none_twice(
    words: list[str | int], among: list[int], data: st.DataObject
) -> None:
    k = data.draw(st.integers(0, len(among)))
    sample = SeededRng(*words).sample(among, k)
    assert len(sample) == len(set(sample)) == k
    assert set(sample) <= set(among)
    assert sorted(SeededRng(*words).sample(among, len(among))) == sorted(among)
    if among:
        assert SeededRng(*words).choice(among) in among


def test_every_order_is_equally_likely() -> None:
    orders = Counter("".join(SeededRng(n).sample("abcd", 4)) for n in range(4_800))
    assert len(orders) == 24
    assert max(orders.values()) < 270
    assert min(orders.values()) > 140


def test_what_cannot_be_drawn_is_our_mistake() -> None:
    for impossible in (
        lambda: SeededRng(1).randrange(0),
        lambda: SeededRng(1).choice([]),
        lambda: SeededRng(1).sample([1], 2),
        lambda: SeededRng(1).sample([1], -1),
    ):
        with pytest.raises(ValueError, match=r"no number below|cannot be drawn"):
            impossible()
