"""Answers remembered: a process that runs many peers verifies each document once, not once a peer.

Off unless somebody is inside `remembering`, and then nearly free; the answers are the same either
way. Fit for it are functions whose answer follows from their arguments alone, whose arguments are
bytes, text or frozen values of one type each, and whose answers nobody changes. RuleErrors are
answers, too: each asking raises one of its own, so that no traceback grows.
What is remembered is let go when the block ends. Not here: a bound in bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

from soma_protocol.errors import RuleError
from soma_protocol.records import record

P = ParamSpec("P")
T = TypeVar("T")


@record
class _CachedError:
    """What a RuleError said."""

    rule: str
    reason: str


class _GenerationalCache:
    """Two generations: whatever is asked for while it is old becomes young again."""

    __slots__ = ("_old", "_max_young_entries", "young")

    def __init__(self, max_entries: int) -> None:
        self._max_young_entries = max(max_entries // 2, 1)
        self.young: dict[Hashable, Any] = {}
        self._old: dict[Hashable, Any] = {}

    def promote(self, key: Hashable) -> Any:
        found = self._old.get(key, _MISSING)
        if found is not _MISSING:
            self.put(key, found)
        return found

    def put(self, key: Hashable, result: Any) -> None:
        if len(self.young) >= self._max_young_entries:
            self._old = self.young
            self.young = {}
        self.young[key] = result


_MISSING: Final = object()
_active_caches: list[
    _GenerationalCache
] = []  # those of the blocks that we are in; the innermost one is used


@contextmanager
def enable_cache(max_entries: int) -> Iterator[None]:
    """Remember answers, at most `entries_max` of them, until the block ends."""
    memory = _GenerationalCache(max_entries)
    _active_caches.append(memory)
    try:
        yield
    finally:
        _active_caches.remove(memory)


def memoized(function: Callable[P, T]) -> Callable[P, T]:
    """Let a function be remembered, where its arguments are given by position."""

    @wraps(function)
    def ask(*arguments: P.args, **named: P.kwargs) -> T:
        if not _active_caches or named:
            return function(*arguments, **named)
        memory = _active_caches[-1]
        key = (function, arguments)
        found = memory.young.get(key, _MISSING)
        if found is _MISSING:
            found = memory.promote(key)
        if found is _MISSING:
            found = _call_capturing_rule_error(function, arguments)
            memory.put(key, found)
        if type(found) is _CachedError:
            raise RuleError(found.rule, found.reason)
        answer: T = found
        return answer

    return ask


def _call_capturing_rule_error(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    try:
        return function(*arguments)
    except RuleError as error:
        return _CachedError(error.rule, error.reason)


def prime_cache(function: Callable[..., T], arguments: tuple[Hashable, ...], result: T) -> None:
    """Say what a remembered function would answer, where that is known without the work."""
    if _active_caches:
        _active_caches[-1].put((function.__wrapped__, arguments), result)  # type: ignore[attr-defined]


@memoized
def intern_bytes(data: bytes) -> bytes:
    """Equal bytes as one object, where many peers remember together."""
    return data
