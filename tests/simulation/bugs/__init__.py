"""Planted bugs: small mistakes in the product, each of which some checker must catch.

A bug is an edit of the text of a product function, or a constant, made for the time of one run:
what a programmer could have typed. Where the product changes so that the text is not found any
more, the test says so; say the same mistake in the new words.

    python -m tests.simulation.bugs [NAME…]         who catches which, and after how many seeds
    python -m tests.simulation.bugs --keep [NAME…]  keep short runs that catch them, for pytest
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib import import_module
from types import FunctionType, ModuleType
from typing import Any, cast
from unittest.mock import patch

PRODUCT_PREFIXES = ("peer.", "registry.", "protocol.")
BUG_MODULES = (
    "sending",
    "receiving",
    "acting",
    "asking",
    "ruling",
    "watching",
    "restoring",
    "linking",
    "working",
)


@dataclass(frozen=True, slots=True)
class Edit:
    """In `where` ("module:function" or "module:Class.method") `old` reads `new`; once."""

    target: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Constant:
    """`where` ("module:name") has another value."""

    target: str
    value: Any


@dataclass(frozen=True, slots=True)
class Bug:
    """`about` says what the programmer did wrong. `weather`: see `hunting`."""

    name: str
    description: str
    changes: tuple[Edit | Constant, ...]
    scenario: str = "any"


def load_bugs() -> dict[str, Bug]:
    """All bugs, by name, in the order of their themes."""
    found: dict[str, Bug] = {}
    for theme in BUG_MODULES:
        for bug in import_module(f"{__name__}.{theme}").BUGS:
            assert bug.name not in found, f"two bugs are called {bug.name}"
            found[bug.name] = bug
    return found


@contextmanager
def plant_bug(bug: Bug) -> Iterator[None]:
    """Run the block with the bug in the product."""
    edits: dict[str, list[Edit]] = {}
    with ExitStack() as stack:
        for change in bug.changes:
            if isinstance(change, Constant):
                owner, attribute, _ = _resolve_target(change.target)
                stack.enter_context(patch.object(owner, attribute, change.value))
            else:
                edits.setdefault(change.target, []).append(change)
        for where, changes in edits.items():
            owner, attribute, names = _resolve_target(where)
            before = inspect.getattr_static(owner, attribute)
            after = _compile_edited(before, changes, names)
            stack.enter_context(patch.object(owner, attribute, after))
            if isinstance(owner, ModuleType):
                _replace_imported(stack, before, after)
        yield


def _resolve_target(target: str) -> tuple[Any, str, dict[str, Any]]:
    """(module or class, name in it, the names that code there sees)."""
    module_name, _, path = target.partition(":")
    module = import_module(module_name)
    *holders, attribute = path.split(".")
    owner: Any = module
    for holder in holders:
        owner = getattr(owner, holder)
    return owner, attribute, vars(module)


def _compile_edited(original: Any, edits: list[Edit], namespace: dict[str, Any]) -> Any:
    function = original.fget if isinstance(original, property) else original
    source = inspect.getsource(inspect.unwrap(cast(Callable[..., Any], function)))
    for edit in edits:
        count = source.count(edit.old)
        assert count == 1, f"{edit.target} holds {edit.old!r} {count} times; say it in its words"
        source = source.replace(edit.old, edit.new)
    if source[0] == " ":  # a method
        source = f"if True:\n{source}"
    made: dict[str, Any] = {}
    code = compile(source, f"<{edits[0].target} with a bug>", "exec")
    exec(code, namespace, made)  # noqa: S102 – the text is ours, and this is what a typo does
    (after,) = made.values()
    return after


def _replace_imported(stack: ExitStack, original: FunctionType, edited: FunctionType) -> None:
    """Whoever imported the function, or has it in a table, has the one with the bug, too."""
    for module in [m for name, m in sys.modules.items() if name.startswith(PRODUCT_PREFIXES)]:
        for name, value in list(vars(module).items()):
            if value is original:
                stack.enter_context(patch.object(module, name, edited))
            elif isinstance(value, dict) and not name.startswith("__"):
                changed = {key: edited for key, one in value.items() if one is original}
                stack.enter_context(patch.dict(value, changed))
