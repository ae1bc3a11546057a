"""The memoization cache: results, rule errors, size limit and lifetime."""

from __future__ import annotations

import traceback
from collections import Counter

import pytest

from soma_protocol.cache import enable_cache, intern_bytes, memoized, prime_cache
from soma_protocol.errors import RuleError

call_counts: Counter[bytes] = Counter()


@memoized
def measure(data: bytes, least: int = 1) -> tuple[int, bytes]:
    """Return the length and the data, counting each real call."""
    call_counts[data] += 1
    if len(data) < least:
        raise RuleError("LEN-1", f"{len(data)} bytes")
    return len(data), data


@pytest.fixture(autouse=True)
def reset_call_counts() -> None:
    call_counts.clear()


def test_memoized_function_caches_nothing_unless_cache_is_enabled() -> None:
    assert [measure(b"a"), measure(b"a")] == [(1, b"a")] * 2
    assert call_counts[b"a"] == 2


def test_result_is_computed_once_per_arguments() -> None:
    with enable_cache(10):
        assert measure(b"abc", 2) is measure(bytes(bytearray(b"abc")), 2)
        assert call_counts[b"abc"] == 1
        measure(b"abc", 1)
        assert call_counts[b"abc"] == 2, "different arguments need a new call"


def test_calls_with_keyword_arguments_are_not_memoized() -> None:
    with enable_cache(10):
        assert measure(data=b"abc") == measure(data=b"abc")
    assert call_counts[b"abc"] == 2


def test_cached_validation_error_is_raised_again_without_growing_its_traceback() -> None:
    lengths = set()
    errors = set()
    with enable_cache(10):
        for _ in range(5):
            with pytest.raises(RuleError, match="LEN-1: 0 bytes") as caught:
                measure(b"")
            errors.add(id(caught.value))
            lengths.add(len(traceback.extract_tb(caught.value.__traceback__)))
            assert (caught.value.__cause__, caught.value.__context__) == (None, None)
    assert call_counts[b""] == 1
    assert len(lengths) == 1


def test_memoized_function_does_not_cache_unexpected_exceptions() -> None:
    @memoized
    def fail() -> None:
        call_counts[b"fail"] += 1
        raise ValueError("ours")

    with enable_cache(10):
        for _ in range(2):
            with pytest.raises(ValueError, match="ours"):
                fail()
    assert call_counts[b"fail"] == 2


def test_cache_is_bounded_and_keeps_frequently_used_entries() -> None:
    with enable_cache(10):
        for number in range(1_000):
            measure(b"often")
            measure(b"%d" % number)
        assert call_counts[b"often"] == 1
        before = call_counts.copy()
        for number in range(1_000):
            measure(b"%d" % number)
    recomputed = sum((call_counts - before).values())
    assert recomputed >= 990


def test_cache_is_discarded_when_its_context_exits() -> None:
    with enable_cache(10):
        measure(b"a")
        with enable_cache(10):
            measure(b"a")
        measure(b"a")
    measure(b"a")
    assert call_counts[b"a"] == 3


def test_prime_cache_stores_result_only_while_cache_is_enabled() -> None:
    prime_cache(measure, (b"a",), (7, b"?"))
    assert measure(b"a") == (1, b"a")
    with enable_cache(10):
        prime_cache(measure, (b"a",), (7, b"?"))
        assert measure(b"a") == (7, b"?")


def test_intern_bytes_returns_one_object_for_equal_bytes() -> None:
    first = bytes(bytearray(b"abc"))
    second = bytes(bytearray(b"abc"))
    assert intern_bytes(second) is second
    with enable_cache(10):
        assert intern_bytes(first) is intern_bytes(second) is first
