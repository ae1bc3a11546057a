"""The schema is created exactly once, and no format changes without a migration."""

from __future__ import annotations

import json
import re
from contextlib import closing
from pathlib import Path

import pytest

from peer.home.storage import database
from peer.home.storage.database import Database
from soma_protocol.errors import DamagedHomeError, HomeError
from tests.support import released_formats
from tests.support.specification import read_specification

MIGRATION_HINT = "this needs a migration; see 'Changing a format' in CONTRIBUTING.md"


class SlowDatabase(Database):
    def _ensure_schema(self, version: int) -> None:
        Database(self.path, create=True).close()  # This happens after the version was read.
        super()._ensure_schema(version)


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "home.db")


@pytest.mark.parametrize("version", [15, 22, database.SCHEMA_VERSION + 1])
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


def test_changed_wire_schema_has_a_migration_rule(root: Path) -> None:
    """FORMAT-1. Like every rule, that of a migration must be cited by a test."""
    released = json.loads(released_formats.WIRE_HASHES.read_bytes())
    current = dict.fromkeys(released, "removed") | released_formats.hash_wire_schemas()
    specification = read_specification(root)
    rules = "".join(re.findall(r"^- \*\*FORMAT-\d+\*\*.*(?:\n  .*)*", specification, re.MULTILINE))
    changes = [f"{name}@{value}" for name, value in current.items() - released.items()]
    assert [change for change in changes if change not in rules] == [], MIGRATION_HINT
