"""Modules and functions stay short enough to read in one sitting.

Blank lines, comments and docstrings are not counted, so the limits never discourage documentation.
"""

from __future__ import annotations

import ast
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.conftest import Source

pytestmark = pytest.mark.integration

MAX_MODULE_LINES = 600
MAX_FUNCTION_LINES = 70


def find_code_lines(source: Source) -> set[int]:
    """Return the numbers of the lines that are not blank, a comment or part of a docstring."""
    code_lines = {
        number
        for number, line in enumerate(source.text.splitlines(), 1)
        if line.strip() and not line.lstrip().startswith("#")
    }
    for node in ast.walk(source.tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            code_lines -= get_line_span(node)
    return code_lines


def get_line_span(node: ast.stmt) -> set[int]:
    return set(range(node.lineno, (node.end_lineno or node.lineno) + 1))


def test_no_source_module_exceeds_the_maximum_number_of_lines(sources: list[Source]) -> None:
    lengths = {source.path: len(find_code_lines(source)) for source in sources}
    assert not {path: length for path, length in lengths.items() if length > MAX_MODULE_LINES}


def test_no_function_exceeds_the_maximum_number_of_lines(sources: list[Source]) -> None:
    lengths = {}
    for source in sources:
        code_lines = find_code_lines(source)
        for node in ast.walk(source.tree):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                lengths[f"{source.path}:{node.name}"] = len(code_lines & get_line_span(node))
    assert not {name: length for name, length in lengths.items() if length > MAX_FUNCTION_LINES}
