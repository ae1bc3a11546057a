"""The schema is created and migrated exactly once, and no format changes without a migration."""

from __future__ import annotations

import json
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from peer.kernel.extension_points import list_manifests
from peer.kernel.storage import database
from peer.kernel.storage.database import Database
from soma_protocol.errors import DamagedHomeError, HomeError
from tests.support import released_formats
from tests.support.specification import read_specification

RELEASED_EXTENSIONS = 11
MIGRATION_HINT = "this needs a migration; see 'Changing a format' in CONTRIBUTING.md"


class SlowDatabase(Database):
    def _ensure_schema(self, version: int) -> None:
        Database(self.path, create=True).close()  # This happens after the version was read.
        super()._ensure_schema(version)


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
    with closing(SlowDatabase(path, create=True)) as db:
        assert db.read("SELECT id FROM item") == []


def describe_schema(db: Database) -> dict[str, list[str]]:
    """Return the tokens of each table, index and trigger, without comments and name quotes."""
    rows = db.read("SELECT name, sql FROM sqlite_master WHERE sql IS NOT NULL")
    return {name: re.findall(r'\w+|[^\s"]', re.sub(r"--.*", "", sql)) for name, sql in rows}


def test_migrated_database_of_the_release_has_the_current_schema(path: str) -> None:
    """FORMAT-2."""
    script = released_formats.DATABASE_SCHEMA.read_text(encoding="utf-8")
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"BEGIN;\n{script}PRAGMA user_version = 15; COMMIT;")
    with closing(Database(path)) as migrated, closing(Database(":memory:")) as new:
        current, expected = describe_schema(migrated), describe_schema(new)
    assert current.items() >= expected.items(), MIGRATION_HINT
    if len(list_manifests()) >= RELEASED_EXTENSIONS:  # The tables of an absent one are left alone.
        assert current.keys() == expected.keys(), MIGRATION_HINT


def test_migration_drops_the_removed_fields_of_stored_capacities(path: str) -> None:
    """FORMAT-3."""
    script = released_formats.DATABASE_SCHEMA.read_text(encoding="utf-8")
    work = json.dumps({"free_slots": 1, "answers_questions": True, "results": []})
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"BEGIN;\n{script}PRAGMA user_version = 15; COMMIT;")
        for name, value in (("core", work), ("scout", "")):
            row = (name, b"", "", 1, 1, 1, "idle", 1, 1, "", 1, 1, 0, "alive", value, 0, 0, None)
            connection.execute(f"INSERT INTO neighbour VALUES ({', '.join('?' * len(row))})", row)
        connection.commit()
    with closing(Database(path)) as migrated:
        rows = migrated.read("SELECT work, agent FROM neighbour ORDER BY name")
    assert rows == [('{"free_slots":1}', ""), ("", "")]


def test_changed_wire_schema_has_a_migration_rule(root: Path) -> None:
    """FORMAT-1. Like every rule, that of a migration must be cited by a test."""
    released = json.loads(released_formats.WIRE_HASHES.read_bytes())
    current = dict.fromkeys(released, "removed") | released_formats.hash_wire_schemas()
    specification = read_specification(root)
    rules = "".join(re.findall(r"^- \*\*FORMAT-\d+\*\*.*(?:\n  .*)*", specification, re.MULTILINE))
    changes = [f"{name}@{value}" for name, value in current.items() - released.items()]
    assert [change for change in changes if change not in rules] == [], MIGRATION_HINT


def add_migrations(monkeypatch: pytest.MonkeyPatch, *scripts: str) -> None:
    monkeypatch.setattr(database, "MIGRATIONS", (*vars(database)["MIGRATIONS"], *scripts))
    monkeypatch.setattr(database, "SCHEMA_VERSION", database.SCHEMA_VERSION + len(scripts))


def test_each_migration_runs_once_even_if_processes_race(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    Database(path, create=True).close()
    add_migrations(monkeypatch, "CREATE TABLE log (step);\nINSERT INTO log VALUES (1);")
    Database(path).close()
    add_migrations(monkeypatch, "INSERT INTO log VALUES (2)", "INSERT INTO log VALUES (3);\n")
    with closing(SlowDatabase(path)) as db:
        assert db.read("SELECT step FROM log") == [(1,), (2,), (3,)]


def test_failed_migration_leaves_the_database_to_the_earlier_version(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    Database(path, create=True).close()
    with monkeypatch.context() as patch:
        add_migrations(patch, "DROP TABLE item;", "INSERT INTO nowhere VALUES (1);")
        with pytest.raises(HomeError) as raised:
            Database(path)
    assert not isinstance(raised.value, DamagedHomeError), "a repair must not replace it"
    with closing(Database(path)) as db:
        assert db.read("SELECT id FROM item") == []
