"""`peer do` reports the parts of the user's checkout that a task cannot use."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.submission.checkout_warnings import (
    list_checkout_warnings,
    list_local_only_paths,
)
from peer.coding.tasks.submission.commands import submit_command
from tests.support.repositories import run_git
from tests.support.tasks.external_content import add_external_content, needs_lfs
from tests.support.tasks.git_repositories import RepositoryPeer, shop

pytestmark = pytest.mark.integration

__all__ = ["shop"]


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    path = tmp_path / "my shop"
    (path / "src").mkdir(parents=True)
    (path / "src/prices.py").write_text("PRICE = 12\n")
    _commit_all(path)
    return path


def _commit_all(path: Path) -> None:
    run_git(path, "init", "-q")
    run_git(path, "add", ".")
    run_git(path, "commit", "-qm", "start", "--allow-empty")


def _list_warnings(path: Path, *, is_remote: bool = False) -> list[str]:
    return list_checkout_warnings(UserRepository(str(path)), is_remote=is_remote)


def _commit_config(repository: Path, text: str) -> None:
    (repository / ".peer.toml").write_text(text)
    run_git(repository, "add", ".peer.toml")
    run_git(repository, "commit", "-qm", "configure")


def test_ordinary_repository_has_no_warnings(repository: Path) -> None:
    (repository / ".gitattributes").write_text("*.py text -filter\n")
    (repository / "drafts").mkdir()
    (repository / "drafts/note").touch()
    assert _list_warnings(repository) == []


def test_nested_repository_is_named_until_it_becomes_a_submodule(repository: Path) -> None:
    """REPO-2."""
    (repository / "lib/part\x1b").mkdir(parents=True)
    _commit_all(repository / "lib/part\x1b")
    [warning] = _list_warnings(repository / "src")
    assert "lib/part" in warning
    assert warning.isprintable()
    _commit_all(repository)
    assert _list_warnings(repository / "src") == []


@needs_lfs
def test_submodules_and_lfs_files_are_named_only_where_their_content_is_missing(
    repository: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REPO-2."""
    add_external_content(repository)
    assert _list_warnings(repository) == []
    assert _list_warnings(repository, is_remote=True) == []
    assert list_local_only_paths(str(repository), send_copies=False) == []
    monkeypatch.setattr("peer.coding.tasks.git.external_content.MAX_SENT_BYTES", len("apples,12\n"))
    [unsent] = _list_warnings(repository, is_remote=True)
    assert "vendor/library" in unsent
    assert list_local_only_paths(str(repository), send_copies=False) == ["vendor/library"]

    run_git(repository / "vendor/library", "submodule", "deinit", "-f", "inner")
    assert _list_warnings(repository) == []  # Git keeps the commits.
    shutil.rmtree(repository / ".git/modules/vendor/library/modules")
    shutil.rmtree(repository / ".git/lfs/objects")
    lfs_files, submodules = _list_warnings(repository)
    assert "vendor/library/inner" in submodules
    assert "prices.csv" in lfs_files
    assert "model.bin" not in lfs_files
    _commit_config(repository, 'setup = "git submodule update --init --recursive"\n')
    assert submodules not in _list_warnings(repository)


@needs_lfs
def test_lfs_files_beyond_the_size_limit_and_edited_submodules_are_named(
    repository: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REPO-2."""
    add_external_content(repository)
    (repository / "vendor/library/part").write_text("edited\n")
    monkeypatch.setattr("peer.coding.tasks.git.external_content.MAX_LFS_BYTES", len("weights\n"))
    lfs_files, submodules = _list_warnings(repository)
    assert "prices.csv" in lfs_files
    assert "model.bin" not in lfs_files
    assert "vendor/library" in submodules


def test_uncommitted_attributes_are_named_for_a_remote_task(repository: Path) -> None:
    (repository / "keys").mkdir()
    (repository / "keys/.gitattributes").write_text("*.key filter=git-crypt\n")
    assert _list_warnings(repository) == []
    [warning] = _list_warnings(repository, is_remote=True)
    assert "keys/.gitattributes" in warning


def test_filtered_files_are_named_without_running_the_filter(repository: Path) -> None:
    for name in ("prices.csv", "secret.key"):
        (repository / name).write_text("content\n")
    _commit_all(repository)
    (repository / ".gitattributes").write_text("*.csv filter=other\n*.key filter=git-crypt\n")
    marker = repository.parent / "ran"
    for setting in ("filter.other.clean", "filter.git-crypt.clean", "core.fsmonitor"):
        run_git(repository, "config", setting, f"touch {marker}")
    unfiltered, encrypted = _list_warnings(repository)
    assert "prices.csv" in unfiltered
    assert "secret.key" in encrypted
    assert not marker.exists()


def test_do_warns_and_show_keeps_the_lines_of_check_output(shop: RepositoryPeer) -> None:
    """REPO-2."""
    (shop.repo / "vendorlib").mkdir()
    _commit_all(shop.repo / "vendorlib")
    task = shop.add_task(check="echo FAILED one; echo FAILED two; false")
    submit_command(shop.peer, task, "tell", "Look at\nFAILED note")
    shop.run_until_idle("echo right > price.txt; echo ok")
    lines = shop.cli("task", "show", task.id, "--as", "core").stdout.splitlines()
    quoted = [line.split()[2:] for line in lines if line.split()[1:2] == ["FAILED"]]
    assert quoted == [["note"], ["one"], ["two"]]
    # The dependency is in review, so no worker starts.
    dependency = shop.add_task(review=True)
    shop.run_until_idle("echo ok")
    options = ("--engine", "hand", "--repo", str(shop.repo), "--after", dependency.id)
    assert "vendorlib" in shop.cli("do", *options, "fix it", "--as", "core").stderr
