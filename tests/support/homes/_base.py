"""Types for the owner of a home, and generic row readers."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from typing import Any, Protocol

from peer.home.storage import Home


class HasHome(Protocol):
    """A `LocalPeer` or a public `Peer`."""

    @property
    def home(self) -> Home: ...


type HomeOwner = HasHome | Home
type ReadableHome = HomeOwner | sqlite3.Connection


def _get_home(owner: HomeOwner) -> Home:
    return owner if isinstance(owner, Home) else owner.home


def _read_rows(owner: ReadableHome, sql: str, *values: object) -> list[Any]:
    if isinstance(owner, sqlite3.Connection):
        return owner.execute(sql, values).fetchall()
    return _get_home(owner).db.read(sql, *values)


def _read_records[Row](
    owner: ReadableHome, record_type: Callable[..., Row], table: str, clause: str = ""
) -> list[Row]:
    columns = ", ".join(getattr(record_type, "__match_args__"))  # noqa: B009
    return [
        record_type(*values)
        for values in _read_rows(owner, f"SELECT {columns} FROM {table} {clause}")
    ]
