"""Whose home is meant, and how rows are read from it."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from typing import Any, Protocol, TypeAlias, TypeVar

from peer.storage import Home


class HasHome(Protocol):
    """A peer, as the program has it or as a library's user does."""

    @property
    def home(self) -> Home: ...


Whose: TypeAlias = HasHome | Home
Readable: TypeAlias = Whose | sqlite3.Connection
Row = TypeVar("Row")


def _home(whose: Whose) -> Home:
    return whose if isinstance(whose, Home) else whose.home


def _read(whose: Readable, sql: str, *values: object) -> list[Any]:
    if isinstance(whose, sqlite3.Connection):
        return whose.execute(sql, values).fetchall()
    return _home(whose).db.read(sql, *values)


def _rows(whose: Readable, row: Callable[..., Row], table: str, which: str = "") -> list[Row]:
    columns = ", ".join(getattr(row, "__match_args__"))  # noqa: B009
    return [row(*values) for values in _read(whose, f"SELECT {columns} FROM {table} {which}")]
