"""The rules that keep the chain of steps valid while later versions extend it."""

from __future__ import annotations

import ast
import sqlite3
import sys
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from peer.home.storage.database import SCHEMA_VERSION
from peer.home.storage.paths import IDENTITY_FORMAT
from peer.service.migration import steps
from peer.service.migration.steps import STEPS
from peer.service.migration.steps.stored_peer import StoredPeer, System
from tests.support.peer_cli import ROOT
from tests.support.releases.programs import SUBJECTS, export_release


def test_every_release_has_a_step() -> None:
    """FORMAT-2."""
    assert [step.release for step in STEPS] == [*SUBJECTS]
    assert len(STEPS) == IDENTITY_FORMAT - 1
    versions = [*(step.schema_version for step in STEPS), SCHEMA_VERSION]
    assert all(earlier < later for earlier, later in pairwise(versions))


def test_steps_import_only_the_standard_library_and_each_other() -> None:
    """FORMAT-2. Any other code may change, and would then change their results."""
    imported = set()
    for path in Path(steps.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.ImportFrom):
                imported.add("." * node.level + (node.module or ""))
            elif isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
    foreign = {name for name in imported if name.partition(".")[0] not in sys.stdlib_module_names}
    assert foreign
    assert {name for name in foreign if not name.startswith(steps.__name__)} == set()


def create_database(source: Path, *, has_optional_parts: bool) -> sqlite3.Connection:
    db = sqlite3.connect(":memory:")
    db.row_factory = sqlite3.Row
    for path in sorted(source.glob("peer/**/schema.sql"), key=lambda p: p.parent.name != "storage"):
        if has_optional_parts or path.parent.name == "storage":
            db.executescript(path.read_text(encoding="utf-8"))
    return db


def list_columns(db: sqlite3.Connection) -> dict[str, set[str]]:
    names = [row[0] for row in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
    tables = {name: db.execute(f"PRAGMA table_info({name})").fetchall() for name in names}
    return {name: {row[1] for row in rows} for name, rows in tables.items()}


@pytest.mark.integration
@pytest.mark.extensions("coding", "collective", "search")
def test_each_step_yields_the_columns_of_the_next_release(tmp_path: Path) -> None:
    """FORMAT-2. A later step relies on them. An optional part creates its own new tables."""
    for step in STEPS:
        export_release(step.release, tmp_path / step.release)
    sources = [*(tmp_path / step.release for step in STEPS), ROOT]
    for step, (source, target) in zip(STEPS, pairwise(sources), strict=True):
        with (
            closing(create_database(source, has_optional_parts=True)) as db,
            closing(create_database(target, has_optional_parts=True)) as whole,
            closing(create_database(target, has_optional_parts=False)) as core,
        ):
            (folder := tmp_path / "home/peers/kay").mkdir(parents=True, exist_ok=True)
            peer = StoredPeer(db, folder, "kay", "lab", System(0, bytes, list))
            for phase in step.phases:
                phase(peer)
            converted = list_columns(db)
            expected = list_columns(whole)
            assert converted == {name: expected.get(name) for name in converted}, step.release
            assert converted.keys() >= list_columns(core).keys(), step.release
