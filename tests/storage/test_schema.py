"""The schema is created exactly once, and atomically."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from peer.storage import database
from peer.storage.database import Database
from soma_protocol.errors import DamagedHomeError, HomeError


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "home.db")


@pytest.mark.parametrize("version", [14, database.SCHEMA_VERSION + 1])
def test_database_of_another_version_is_refused_but_not_called_damaged(
    path: str, version: int
) -> None:
    with closing(Database(path, create=True)) as db:
        db.read(f"PRAGMA user_version = {version}")
        db.merge_wal()
    with pytest.raises(HomeError) as raised:
        Database(path)
    assert not isinstance(raised.value, DamagedHomeError), "a repair must not replace it"


def test_unreadable_schema_is_not_reported_as_database_damage(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "_SCHEMA_PATH", f"{path}.missing")
    with pytest.raises(HomeError, match="missing") as raised:
        Database(path, create=True)
    assert not isinstance(raised.value, DamagedHomeError), "a repair must not replace it"


def test_failed_creation_is_rolled_back_completely(
    path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    schema = tmp_path / "schema.sql"
    schema.write_text("CREATE TABLE item (other);\nINSERT INTO nowhere VALUES (1);\n")
    with monkeypatch.context() as patch:
        patch.setattr(database, "_SCHEMA_PATH", str(schema))
        with pytest.raises(HomeError):
            Database(path, create=True)
    with closing(Database(path, create=True)) as db:
        assert db.read("SELECT id FROM item") == []


def test_concurrent_processes_create_the_schema_only_once(path: str) -> None:
    class SlowDatabase(Database):
        def _ensure_schema(self, version: int) -> None:
            Database(path, create=True).close()  # This happens after the version was read.
            super()._ensure_schema(version)

    with closing(SlowDatabase(path, create=True)) as db:
        assert db.read("SELECT id FROM item") == []
