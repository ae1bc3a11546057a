"""The conversion of the votes in a database of release 0.4."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from peer.kernel.storage.database import Database
from soma_protocol.messages import BODY_TYPES_BY_KIND
from tests.support import released_formats


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "home.db")


def test_migration_keeps_regional_results_and_makes_removed_kinds_unknown(path: str) -> None:
    """FORMAT-6."""
    script = released_formats.DATABASE_SCHEMA.read_text(encoding="utf-8")
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(
            f"BEGIN;\n{script}PRAGMA user_version = 15;"
            "INSERT INTO proposal VALUES ('hash', 'id', 'core', 'pace', 1, 1, 'slow', '', 0);"
            "INSERT INTO certificate VALUES ('id', 1, 'pace', 1, '', 1, 'hash', 'slow', NULL, 0),"
            " ('local', 1, 'tool', 1, '', 1, 'other', 'make', NULL, 0); COMMIT;"
        )
    with closing(Database(path)) as migrated:
        assert migrated.read("SELECT key, value FROM vote_result") == [("pace", "slow")]
    assert not {"certificate", "mentoring"} & BODY_TYPES_BY_KIND.keys()
