"""Planted bugs: realistic small mistakes in the product that some checker must catch.

A bug edits the source of a function, or replaces a constant, for the duration of one run. If the
product changes so that an edit no longer applies, `test_bugs.py` fails; express the same mistake in
the new code.

    python -m tests.simulation.bugs [NAME…]         show the catching checker and seed count
    python -m tests.simulation.bugs --keep [NAME…]  save short catching runs for pytest
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, cast
from unittest.mock import patch

# A planted function replaces the original in these modules: the product's and the simulator's.
PATCHED_PREFIXES = (
    "peer.",
    "soma_registry.",
    "soma_protocol.",
    "tests.simulation.simulator.",
    "tests.coding.code.simulation.",
)
BUG_MODULES = (
    "sending",
    "batches",
    "receiving",
    "processing",
    "approvals",
    "governance",
    "liveness",
    "recovery",
    "gossip",
    "privacy",
)
# An extension keeps its bugs, and their `kept.json`, in its own tests.
EXTENSION_BUG_FILES = sorted(Path(__file__).parents[2].glob("*/*/simulation/planted_bugs.py"))


@dataclass(frozen=True, slots=True)
class Edit:
    """A replacement of the only occurrence of `old` with `new` in the source of a function.

    `target` is "module:function" or "module:Class.method".
    """

    target: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Constant:
    """A replacement value for a module constant; `target` is "module:name"."""

    target: str
    value: Any


@dataclass(frozen=True, slots=True)
class Bug:
    """A planted bug: a described mistake and the code changes that introduce it.

    `scenario` is the key in `detection.SCENARIO_OVERRIDES` under which the bug is detected.
    """

    name: str
    description: str
    changes: tuple[Edit | Constant, ...]
    scenario: str = "any"


def load_bugs_by_directory() -> dict[Path, list[Bug]]:
    """Return the planted bugs of the core and of each extension, by their directory."""
    core = [bug for module in BUG_MODULES for bug in import_module(f"{__name__}.{module}").BUGS]
    groups = {Path(__file__).parent: core}
    for file in EXTENSION_BUG_FILES:
        module = ".".join(file.with_suffix("").parts[-5:])
        groups[file.parent] = list(import_module(module).BUGS)
    return groups


def load_bugs() -> dict[str, Bug]:
    """Return all planted bugs by name, in module order."""
    bugs: dict[str, Bug] = {}
    for group in load_bugs_by_directory().values():
        for bug in group:
            assert bug.name not in bugs, f"duplicate bug name {bug.name}"
            bugs[bug.name] = bug
    return bugs


@contextmanager
def plant_bug(bug: Bug) -> Iterator[None]:
    """Patch a bug into the product for the duration of the context."""
    edits: dict[str, list[Edit]] = {}
    with ExitStack() as stack:
        for change in bug.changes:
            if isinstance(change, Constant):
                owner, attribute, _ = _resolve_target(change.target)
                stack.enter_context(patch.object(owner, attribute, change.value))
            else:
                edits.setdefault(change.target, []).append(change)
        for target, changes in edits.items():
            owner, attribute, namespace = _resolve_target(target)
            original = inspect.getattr_static(owner, attribute)
            edited = _compile_edited(original, changes, namespace)
            stack.enter_context(patch.object(owner, attribute, edited))
            if isinstance(owner, ModuleType):
                _replace_imported(original, edited)
                # Search again afterwards, because modules imported during the run copy the bug.
                stack.callback(_replace_imported, edited, original)
        yield


def _resolve_target(target: str) -> tuple[Any, str, dict[str, Any]]:
    """Return the owning module or class, the attribute name and the module's globals."""
    module_name, _, path = target.partition(":")
    module = import_module(module_name)
    *holders, attribute = path.split(".")
    owner: Any = module
    for holder in holders:
        owner = getattr(owner, holder)
    return owner, attribute, vars(module)


def _compile_edited(original: Any, edits: list[Edit], namespace: dict[str, Any]) -> Any:
    """Apply edits to a function's source and compile the result."""
    function = original.fget if isinstance(original, property) else original
    source = inspect.getsource(inspect.unwrap(cast(Callable[..., Any], function)))
    for edit in edits:
        count = source.count(edit.old)
        assert count == 1, (
            f"{edit.target} contains {edit.old!r} {count} times instead of once; update the bug"
        )
        source = source.replace(edit.old, edit.new)
    if source[0] == " ":  # Methods are indented.
        source = f"if True:\n{source}"
    definitions: dict[str, Any] = {}
    code = compile(source, f"<{edits[0].target} with a bug>", "exec")
    exec(code, namespace, definitions)  # noqa: S102 - this is our own source code
    (edited,) = definitions.values()
    return edited


def _replace_imported(old: FunctionType, new: FunctionType) -> None:
    """Replace every imported alias of a function and every table entry that refers to it."""
    for module in [
        module for name, module in sys.modules.items() if name.startswith(PATCHED_PREFIXES)
    ]:
        for name, value in list(vars(module).items()):
            if value is old:
                setattr(module, name, new)
            elif isinstance(value, dict) and not name.startswith("__"):
                value.update({key: new for key, entry in value.items() if entry is old})
