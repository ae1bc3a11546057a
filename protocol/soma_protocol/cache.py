"""Optional memoization, so that a process with many peers verifies each document only once.

Caching is active only inside `enable_cache` and never changes a result. A memoized function must be
pure, take bytes, text or frozen values of one type per parameter, and return a value that callers
do not modify. A `RuleError` is cached too, and raised as a new exception each time so that its
traceback does not grow.

The cache is bounded in entries, not in bytes, and is released when the block ends.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any, Final

from soma_protocol.errors import RuleError
from soma_protocol.records import record


@record
class _CachedError:
    """The rule id and reason of a cached `RuleError`."""

    rule: str
    reason: str


class _GenerationalCache:
    """An approximate LRU cache in which a hit moves an old entry to the young generation."""

    __slots__ = ("_max_young_entries", "_old", "young")

    def __init__(self, max_entries: int) -> None:
        self._max_young_entries = max(max_entries // 2, 1)
        self.young: dict[Hashable, Any] = {}
        self._old: dict[Hashable, Any] = {}

    def promote(self, key: Hashable) -> Any:
        result = self._old.get(key, _MISSING)
        if result is not _MISSING:
            self.put(key, result)
        return result

    def put(self, key: Hashable, result: Any) -> None:
        if len(self.young) >= self._max_young_entries:
            self._old = self.young
            self.young = {}
        self.young[key] = result


_MISSING: Final = object()
_active_caches: list[_GenerationalCache] = []  # One per open block; the innermost is used.


@contextmanager
def enable_cache(max_entries: int) -> Iterator[None]:
    """Cache up to `max_entries` results of `@memoized` functions until the block ends."""
    cache = _GenerationalCache(max_entries)
    _active_caches.append(cache)
    try:
        yield
    finally:
        _active_caches.remove(cache)


def memoized[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a pure function so that positional calls are cached inside `enable_cache`."""

    @wraps(function)
    def wrapper(*arguments: P.args, **keywords: P.kwargs) -> T:
        if not _active_caches or keywords:
            return function(*arguments, **keywords)
        cache = _active_caches[-1]
        key = (function, arguments)
        cached = cache.young.get(key, _MISSING)
        if cached is _MISSING:
            cached = cache.promote(key)
        if cached is _MISSING:
            cached = _call_capturing_rule_error(function, arguments)
            cache.put(key, cached)
        if type(cached) is _CachedError:
            raise RuleError(cached.rule, cached.reason)
        result: T = cached
        return result

    return wrapper


def _call_capturing_rule_error(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    try:
        return function(*arguments)
    except RuleError as error:
        return _CachedError(error.rule, error.reason)


def prime_cache[T](function: Callable[..., T], arguments: tuple[Hashable, ...], result: T) -> None:
    """Store the known result of a memoized call, so that it need not be computed.

    Args:
        function: A function decorated with `memoized`.
        arguments: The positional arguments of the call.
        result: The value that the call would return.
    """
    if _active_caches:
        _active_caches[-1].put((function.__wrapped__, arguments), result)  # type: ignore[attr-defined]


@memoized
def intern_bytes(data: bytes) -> bytes:
    """Return one shared object for equal byte strings while the cache is on, to save memory."""
    return data
