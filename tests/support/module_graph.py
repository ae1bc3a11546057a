"""Read the names and the imports of the product's modules from their source."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.conftest import Source


def get_module_name(source: Source) -> str:
    """Return the dotted name under which a source file is installed."""
    return re.sub(r"^(protocol|registry)/|(/__init__)?\.py$", "", source.path).replace("/", ".")


def iter_imported_names(source: Source) -> Iterator[str]:
    """Yield the full dotted name of each module or object that a module imports anywhere."""
    for node in ast.walk(source.tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
