"""The SQL in the source code matches the schema, including statements that no fast test runs."""

from __future__ import annotations

import ast
import importlib
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

import peer

pytestmark = pytest.mark.integration

PACKAGE = Path(peer.__file__).parent
STATEMENT = re.compile(r"\s*(SELECT|INSERT|UPDATE|DELETE|WITH|CREATE) ")
# These identify the subqueries that refer to a table of their outer query.
SUBQUERIES = ("FROM outgoing_page AS other",)
# These modules use another database, or an earlier version of this one.
OTHER_SCHEMAS = {"postgres", "tokenizer", "migration"}


def iter_strings(node: ast.AST, module: str) -> Iterator[str]:
    """Yield each string with the module's constants filled in, and `?` for other values."""
    if isinstance(node, ast.Constant):
        yield str(node.value)
    elif isinstance(node, ast.JoinedStr):
        yield "".join(text for part in node.values for text in iter_strings(part, module))
    elif isinstance(node, ast.FormattedValue):
        name = getattr(node.value, "id", "")
        yield str(getattr(importlib.import_module(module), name)) if name.isupper() else "?"
    else:
        for child in ast.iter_child_nodes(node):
            yield from iter_strings(child, module)


def iter_statements() -> Iterator[str]:
    for file in PACKAGE.rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        if (
            "SELECT " in source
            and not {file.stem, *file.relative_to(PACKAGE).parts} & OTHER_SCHEMAS
        ):
            module = ".".join(file.relative_to(PACKAGE.parent).with_suffix("").parts)
            yield from filter(STATEMENT.match, iter_strings(ast.parse(source), module))


def test_every_complete_statement_names_existing_tables_and_columns() -> None:
    statements = sorted(set(iter_statements()))  # CREATE sorts first.
    assert len(statements) > 400  # The search works.
    errors = []
    with closing(sqlite3.connect(":memory:")) as connection:
        for schema in sorted(PACKAGE.rglob("schema.sql"), reverse=True):
            connection.executescript(schema.read_text(encoding="utf-8"))
        for sql in statements:
            try:
                with suppress(sqlite3.ProgrammingError):  # It compiled, but lacks its parameters.
                    connection.execute(sql if sql.startswith("CREATE") else f"EXPLAIN {sql}")
            except sqlite3.OperationalError as error:
                is_fragment = re.search("syntax error|incomplete input", str(error))
                if not is_fragment and not any(part in sql for part in SUBQUERIES):
                    errors.append(f"{error}: {sql}")
    assert not errors, "\n".join(errors)
