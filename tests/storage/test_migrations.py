"""The steps that make the tables of a home: each is taken once, and as a whole."""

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
    """A database of the present version."""
    path = str(tmp_path / "home.db")
    with closing(Database(path, create=True)) as db, db.transaction():
        db.write("INSERT INTO self VALUES ('x', 1)")
    return path


def next_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    """The program as it will be once there is one step more."""
    steps = shutil.copytree(MIGRATIONS, tmp_path / "steps")
    (steps / "9999_later.sql").write_text(step)
    monkeypatch.setattr(database, "_MIGRATIONS", str(steps))


def test_the_next_version_goes_on_with_a_home(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    next_version(tmp_path, monkeypatch, LATER)
    for _ in range(2):  # the second time there is nothing left to do
        with closing(Database(home)) as now:
            assert now.read("SELECT value FROM self") == [(1,)]
            assert now.read("SELECT later FROM item") == []


def test_a_home_of_a_newer_version_is_refused(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        next_version(tmp_path, patch, LATER)
        Database(home).close()
    with pytest.raises(HomeError, match="newer version; upgrade") as refused:
        Database(home)
    assert not isinstance(refused.value, DamagedHomeError), "no repair puts it aside"


def test_a_step_that_cannot_be_read_is_no_damage_to_the_home(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    next_version(tmp_path, monkeypatch, LATER)
    step = max(tmp_path.rglob("*.sql"))
    step.unlink()
    step.mkdir()
    with pytest.raises(HomeError, match=f"{step.name} cannot be read") as refused:
        Database(home)
    assert not isinstance(refused.value, DamagedHomeError), "no repair puts it aside"


def test_a_step_is_taken_as_a_whole_or_not_at_all(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        next_version(tmp_path, patch, LATER + "INSERT INTO nowhere VALUES (1);\n")
        with pytest.raises(HomeError):
            Database(home)
    with closing(Database(home)) as db:  # it is what it was
        assert db.read("SELECT value FROM self") == [(1,)]
        with pytest.raises(HomeError, match="no such column"):
            db.read("SELECT later FROM item")


def test_two_processes_take_a_step_once(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    next_version(tmp_path, monkeypatch, LATER)

    def outrun(connection: sqlite3.Connection, number: int, path: str) -> None:
        raise AssertionError("the other one has done it")

    class Late(Database):
        def _migrate(self, version: int) -> None:
            Database(home).close()  # another process, after we asked for the version
            monkeypatch.setattr(database, "_run", outrun)
            super()._migrate(version)

    with closing(Late(home)) as db:
        assert db.read("SELECT later FROM item") == []
