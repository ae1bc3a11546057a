"""Checks that the packages ship no code that only tests use.

Each module must be reachable from an entry point, a manifest or the public API, and the packages
must use each of their definitions. Code that only tests need belongs in `tests/`.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.module_graph import get_module_name, iter_imported_names

if TYPE_CHECKING:
    from tests.conftest import Source

pytestmark = pytest.mark.integration

ENTRY_POINTS = ("peer.__main__", "peer.kernel.base.launcher")  # Scheduled jobs name the second.
# These are found by their place, or copied to an agent's directory.
FOUND_BY_PLACE = re.compile(
    r"peer\.(coding|extensions\.\w+|engines\.programs\.\w+)"
    r"|peer\.(interfaces|coding(\.\w+)?|extensions\.\w+)\.operations\..+"
    r"|peer\.interfaces\.(cli\.commands|demo\.agents)\..+"
)
# Users and libraries call these.
CALLED_FROM_OUTSIDE = {"allow_secrets", "hand_off", "on_any_event", "redirect_request"}
CALLED_FROM_OUTSIDE |= {"do_GET", "do_POST", "handle_error", "log_message"}  # By `http.server`.
CALLED_FROM_OUTSIDE |= {"_create_socket", "_get_capabilities"}  # By imaplib.
NAMED_BY_CONVENTION = re.compile(r"__\w+__|Api|Extension|Program|command|group")
REGISTERING_DECORATOR = re.compile(r"operation|\w+\.(command|group)|(field|model)_validator")
REFERENCE = re.compile(r"([\w.]*)(?::(\w+))?")


def iter_references(source: Source) -> Iterator[tuple[str, str]]:
    """Yield the module and any object of each string such as `MODULE` or `MODULE:OBJECT`."""
    for node in ast.walk(source.tree):
        text = node.value if isinstance(node, ast.Constant) else None
        if isinstance(text, str) and (match := REFERENCE.fullmatch(text)):
            yield match[1], match[2] or ""


def iter_parents(name: str) -> Iterator[str]:
    """Yield a dotted name and each package above it."""
    while name:
        yield name
        name = name.rpartition(".")[0]


def test_every_module_is_reachable_from_an_entry_point(sources: list[Source]) -> None:
    modules = {get_module_name(source): source for source in sources}
    pending = [name for name in modules if name in ENTRY_POINTS or FOUND_BY_PLACE.fullmatch(name)]
    reached = set()
    while pending:
        name = pending.pop()
        if name in reached or name not in modules:
            continue
        reached.add(name)
        pending += iter_parents(name)
        for imported in iter_imported_names(modules[name]):
            pending += iter_parents(imported)
        if "group = PackageGroup(" in modules[name].text:  # It finds its commands by their place.
            pending += [module for module in modules if module.startswith(f"{name}.")]
        for module, _ in iter_references(modules[name]):
            pending += [module, f"{module}.__main__"]
            if modules[name].path.endswith("__init__.py"):  # A manifest's names are relative.
                pending.append(f"{name}.{module.lstrip('.')}")
    assert sorted(modules.keys() - reached) == []


def iter_defined_names(body: list[ast.stmt]) -> Iterator[str]:
    """Yield the names that statements define, except those that a decorator registers."""
    for node in body:
        match node:
            case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
                yield name
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                decorators = map(ast.unparse, node.decorator_list)
                if not any(map(REGISTERING_DECORATOR.match, decorators)):
                    yield node.name


def test_every_definition_is_used_by_the_packages(root: Path, sources: list[Source]) -> None:
    """A method counts as used if any attribute, string or template has its name."""
    defined, methods, used, words = set(), set(), set(), set(CALLED_FROM_OUTSIDE)
    objects = set(CALLED_FROM_OUTSIDE)
    for source in sources:
        module = get_module_name(source)
        defined |= {(module, name) for name in iter_defined_names(source.tree.body)}
        imported = set(iter_imported_names(source))
        used |= imported
        attributes = set()
        for node in ast.walk(source.tree):
            match node:
                case ast.Name(name, ast.Load()):
                    used.add(f"{module}.{name}")
                    words.add(name)
                case ast.Attribute(attr=name):
                    attributes.add(name)
                case ast.ClassDef():
                    functions = [each for each in node.body if isinstance(each, ast.FunctionDef)]
                    methods |= {(module, name) for name in iter_defined_names([*functions])}
        used |= {f"{parent}.{name}" for parent in imported for name in attributes}
        words |= attributes
        for text, name in iter_references(source):
            words.add(text)
            objects.add(name)
    for template in root.glob("peer/**/*.html"):
        words.update(re.findall(r"\w+", template.read_text(encoding="utf-8")))
    unused = {
        (module, name)
        for module, name in defined
        if f"{module}.{name}" not in used and name not in objects
    }
    unused |= {(module, name) for module, name in methods if name not in words}
    assert not sorted(entry for entry in unused if not NAMED_BY_CONVENTION.fullmatch(entry[1]))
