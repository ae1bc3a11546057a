"""Database migrations are applied exactly once, and atomically."""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from peer.storage import database
from peer.storage.database import Database
from soma_protocol.errors import DamagedHomeError, HomeError

MIGRATIONS = os.path.join(os.path.dirname(database.__file__), "migrations")
LATER = "ALTER TABLE item ADD COLUMN later INTEGER NOT NULL DEFAULT 7;\n"


@pytest.fixture
def home(tmp_path: Path) -> str:
    """Return the path of a database at the current schema version."""
    path = str(tmp_path / "home.db")
    with closing(Database(path, create=True)) as db, db.transaction():
        db.write("INSERT INTO self VALUES ('x', 1)")
    return path


def add_migration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sql: str) -> None:
    """Simulate a newer release that has one more migration."""
    folder = shutil.copytree(MIGRATIONS, tmp_path / "steps")
    (folder / "9999_later.sql").write_text(sql)
    monkeypatch.setattr(database, "_MIGRATIONS", str(folder))


def test_new_migration_is_applied_once_and_keeps_existing_data(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_migration(tmp_path, monkeypatch, LATER)
    for _ in range(2):  # The second open has nothing to apply.
        with closing(Database(home)) as db:
            assert db.read("SELECT value FROM self") == [(1,)]
            assert db.read("SELECT later FROM item") == []


def test_database_from_a_newer_version_is_refused_but_not_called_damaged(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        add_migration(tmp_path, patch, LATER)
        Database(home).close()
    with pytest.raises(HomeError, match="upgrade soma-network") as raised:
        Database(home)
    assert not isinstance(raised.value, DamagedHomeError), "a repair must not replace it"


def test_unreadable_migration_script_is_not_reported_as_database_damage(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_migration(tmp_path, monkeypatch, LATER)
    script = max(tmp_path.rglob("*.sql"))
    script.unlink()
    script.mkdir()
    with pytest.raises(HomeError, match=script.name) as raised:
        Database(home)
    assert not isinstance(raised.value, DamagedHomeError), "a repair must not replace it"


def test_failed_migration_is_rolled_back_completely(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        add_migration(tmp_path, patch, LATER + "INSERT INTO nowhere VALUES (1);\n")
        with pytest.raises(HomeError):
            Database(home)
    with closing(Database(home)) as db:
        assert db.read("SELECT value FROM self") == [(1,)]
        with pytest.raises(HomeError, match="no such column"):
            db.read("SELECT later FROM item")


def test_concurrent_processes_apply_a_migration_only_once(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_migration(tmp_path, monkeypatch, LATER)

    def fail_if_called(connection: sqlite3.Connection, number: int, path: str) -> None:
        raise AssertionError("the other process already applied this migration")

    class SlowDatabase(Database):
        def _migrate(self, version: int) -> None:
            Database(home).close()  # Another process migrates after we read the version.
            monkeypatch.setattr(database, "_run_migration", fail_if_called)
            super()._migrate(version)

    with closing(SlowDatabase(home)) as db:
        assert db.read("SELECT later FROM item") == []
