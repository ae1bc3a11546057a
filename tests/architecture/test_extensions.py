"""Checks that the core names no optional part, and that no such part names another."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from peer.home.extension_points import list_manifests
from tests.support.harness.removal import get_directory
from tests.support.module_graph import get_module_name, iter_imported_names

if TYPE_CHECKING:
    from tests.conftest import Source

MAX_GUIDE_LINES = 60
# Lower this when the number falls. Prefer a module that extensions already use to raising it.
MAX_IMPORTED_CORE_MODULES = 267
TABLE_DEFINITION = re.compile(r"CREATE (?:VIRTUAL )?TABLE IF NOT EXISTS (\w+)")
TABLE_USE = re.compile(r"\b(?:FROM|JOIN|INTO|UPDATE) (\w+)")
REFERENCE = re.compile(r"[\w.]+:\w+")
EXTENSION_NAME = re.compile(r"\bpeer[./](?:extensions[./]|(?=coding[./]))(\w+)")


def get_owner(path: str) -> str:
    """Return the name of the optional part that a source file belongs to, or an empty string."""
    match = EXTENSION_NAME.match(path)
    return match[1] if match else ""


def test_core_names_no_extension(sources: list[Source]) -> None:
    core = [source for source in sources if not get_owner(source.path)]
    assert not [source.path for source in core if EXTENSION_NAME.search(source.text)]


def test_modules_use_only_the_code_and_tables_of_their_own_part(sources: list[Source]) -> None:
    table_owners = {
        table: manifest.name
        for manifest in list_manifests()
        if manifest.tables
        for table in TABLE_DEFINITION.findall(Path(manifest.get_path(manifest.tables)).read_text())
    }
    # A step converts the tables of a released format, even while their part is absent.
    for source in (each for each in sources if "/migration/steps/" not in each.path):
        used = {table_owners.get(table, "") for table in TABLE_USE.findall(source.text)} - {""}
        for name in used.union(EXTENSION_NAME.findall(source.text)):
            assert get_owner(source.path) == name, f"{source.path} uses {name}"


def test_manifests_import_only_their_base_class(sources: list[Source]) -> None:
    for source in sources:
        if source.path == f"peer/{get_directory(get_owner(source.path))}/__init__.py":
            imports = re.findall(r"^\s*(?:from \S+ )?import \w+$", source.text, re.MULTILINE)
            assert [line.strip() for line in imports] == ["from peer.home.manifest import Manifest"]


def test_manifests_register_all_hook_classes_and_name_only_existing_objects(
    sources: list[Source],
) -> None:
    """A class that no manifest names is never called, so its checks would be lost silently."""
    registered = set[tuple[str, str]]()
    for manifest in list_manifests():
        for point in filter(lambda value: isinstance(value, dict), vars(type(manifest)).values()):
            for reference in filter(REFERENCE.fullmatch, map(str, point.values())):
                manifest.load(reference)
        for base, reference in manifest.hooks.items():
            subclass = manifest.load(reference)
            assert subclass.__base__.__name__ == base
            methods = {name for name in vars(subclass) if not name.startswith("_")}
            assert methods <= set(dir(subclass.__base__)), reference
            registered.add((manifest.name, subclass.__name__))
    assert registered == {
        (get_owner(source.path), node.name)
        for source in sources
        if source.path != "peer/agents/requests/orders.py"  # The core's kind has no manifest.
        for node in source.tree.body
        if isinstance(node, ast.ClassDef)
        and any(ast.unparse(base).endswith(("Hooks", "WorkKind")) for base in node.bases)
    }


def read_guide(root: Path) -> str:
    """Return the part of the guide to Python that is about extensions."""
    page = (root / "docs/guides/python.md").read_text(encoding="utf-8")
    return page.partition("\n## Write an extension\n")[2]


def test_extension_of_the_guide_is_short(root: Path) -> None:
    """`tests/docs/test_pages.py` runs it."""
    guide = read_guide(root)
    files = re.findall(r"^```\w+ \S+\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)
    assert 0 < "".join(files).count("\n") < MAX_GUIDE_LINES


def test_guide_supports_existing_modules_and_its_example_uses_no_others(
    root: Path, sources: list[Source]
) -> None:
    guide = read_guide(root)
    section = guide.partition("\n## Supported modules\n")[2].partition("\n## ")[0]
    supported = set(re.findall(r"^\| `([\w.]+)` \|", section, re.MULTILINE))
    assert supported <= {get_module_name(each) for each in sources if not get_owner(each.path)}
    imported = set(re.findall(r"^ *(?:from|import) ((?:peer\b|soma_)\S*)", guide, re.MULTILINE))
    assert imported
    assert imported <= supported


@pytest.mark.costly
def test_number_of_core_modules_that_extensions_import_does_not_grow(sources: list[Source]) -> None:
    core = {
        get_module_name(source)
        for source in sources
        if source.path.startswith("peer/") and not get_owner(source.path)
    }
    imported = core & {
        name if name in core else name.rpartition(".")[0]
        for source in sources
        if get_owner(source.path)
        for name in iter_imported_names(source)
    }
    assert len(imported - {"peer.extensions"}) <= MAX_IMPORTED_CORE_MODULES
