"""The selection of tests by `make test-changed`."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.harness.changes import Selector, list_changes
from tests.support.repositories import run_git

SOURCES = {
    "benchmarks/load.py": "",
    "tests/architecture/test_rules.py": "",
    "tests/conftest.py": "plugins = ['tests.support.plugin']",
    "tests/core/conftest.py": "from tests.support.fixtures import server",
    "tests/core/test_imports.py": "from tests.support import (\n    clock,\n    outer,\n)",
    "tests/core/test_marked.py": "@pytest.mark.extensions('coding')",
    "tests/core/test_runs.py": "run('-m', 'tests.program'), with_name('script.py')",
    "tests/docs/test_pages.py": "",
    "tests/coding/tasks/test_high.py": "from benchmarks import load",
    "tests/extensions/low/test_low.py": "(root / 'SPEC.md').read_text()",
    "tests/extensions/other/test_other.py": "from tests.support import specification",
    "tests/program/__main__.py": "",
    "tests/support/outer.py": "from tests.support.inner.part import value",
}
PARTS = ("coding", "low", "other")
EVERYTHING = "imports marked runs pages high low other"


@pytest.mark.parametrize(
    ("path", "names"),
    [
        ("tests/core/test_runs.py", "runs"),
        ("tests/core/test_deleted.py", ""),
        ("tests/support/inner/part.py", "imports"),
        ("tests/support/inner/__init__.py", "imports"),
        ("tests/support/fixtures.py", "imports marked runs"),
        ("tests/support/plugin.py", EVERYTHING),
        ("tests/program/__main__.py", "runs"),
        ("tests/program/cases/first.json", "runs"),
        ("tests/core/script.py", "runs"),
        ("benchmarks/load.py", "high"),
        ("peer/extensions/low/schema.sql", "low pages"),
        ("peer/coding/tasks/hooks.py", "high marked pages"),
        ("peer/extensions/other/hooks.py", "other pages"),
        ("peer/extensions/removed/hooks.py", EVERYTHING),
        ("docs/guides/mail.md", "pages"),
        ("SPEC.md", "pages low"),
        ("tests/requirements/coding/tasks.md", "other"),
        ("peer/agents/prompt.md", EVERYTHING),
        ("pyproject.toml", EVERYTHING),
    ],
)
def test_change_selects_the_tests_that_it_can_affect(path: str, names: str) -> None:
    _, files = Selector(SOURCES, PARTS).select(path)
    assert {Path(file).stem.removeprefix("test_") for file in files} == {"rules", *names.split()}


@pytest.mark.integration
def test_changes_include_unpushed_uncommitted_renamed_and_new_files(tmp_path: Path) -> None:
    def commit(*names: str) -> None:
        for name in names:
            (tmp_path / name).write_text(name)
        run_git(tmp_path, "add", ".")
        run_git(tmp_path, "commit", "--message=Add")

    run_git(tmp_path, "init", "--initial-branch=main")
    commit("edited", "old", "same")
    run_git(tmp_path, "switch", "--create", "work")
    commit("committed")
    run_git(tmp_path, "mv", "old", "moved")
    for name in ("edited", "new file"):
        (tmp_path / name).write_text("changed")
    uncommitted = ["edited", "moved", "new file", "old"]

    assert list_changes(tmp_path, "")[1] == uncommitted
    assert list_changes(tmp_path, "main")[1] == ["committed", *uncommitted]
    run_git(tmp_path, "branch", "--set-upstream-to=main")
    assert list_changes(tmp_path, "")[1] == ["committed", *uncommitted]
    with pytest.raises(subprocess.CalledProcessError):
        list_changes(tmp_path, "unknown")
