"""`.peer.toml` is validated when a task is submitted."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.copies import list_copied_files
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.checkout_warnings import list_config_warnings
from peer.coding.tasks.wire.task_records import RepositoryConfig
from soma_protocol.errors import UsageError
from tests.support.repositories import repo, run_git
from tests.support.tasks.checks import write_config
from tests.support.tasks.git_repositories import RepositoryPeer, shop

pytestmark = pytest.mark.integration

__all__ = ["repo", "shop"]


def commit_config(repository: Path, text: str) -> None:
    (repository / ".peer.toml").write_bytes(text.encode())
    run_git(repository, "add", ".")
    run_git(repository, "commit", "-qm", "configure")


def read_config(repository: Path) -> RepositoryConfig:
    return read_repository_config(Git.with_user_config(str(repository)), "HEAD")


def list_warnings(options: TaskOptions) -> list[str]:
    return list_config_warnings(UserRepository(options.repo), options)


def test_committed_values_count_and_uncommitted_ones_give_a_warning(repo: Path) -> None:
    """SETUP-1."""
    options = TaskOptions(repo=str(repo))
    (repo / ".peer.toml").write_text('check = "draft"\n')
    assert read_config(repo) == RepositoryConfig()
    assert len(list_warnings(options)) == 1
    commit_config(repo, '\ufeffcheck = "make"\r\nports = [5432]\r\nhosts = ["*.example.org"]\r\n')
    assert list_warnings(options) == []
    (repo / ".peer.toml").write_text("invalid")
    assert len(list_warnings(options)) == 1
    assert read_config(repo) == RepositoryConfig(
        check="make", ports=(5432,), hosts=("*.example.org",)
    )


@pytest.mark.parametrize(
    "statement",
    [
        'chek = "make"',
        "check = make",
        'check = "make',
        'check = ["make"]',
        "[check]",
        "timeout = 0",
        'copy = ".env"',
        'copy = ["../.env"]',
        'copy = ["/etc/passwd"]',
        'copy = ["~/.ssh"]',
        'copy = [".GIT/config"]',
        'hosts = ["*"]',
        'hosts = ["localhost"]',
        'hosts = ["db.localhost"]',
        'hosts = ["127.0.0.1"]',
        'hosts = ["https://example.org"]',
        'ports = ["5432"]',
        "ports = [22]",
        "ports = [3128]",
    ],
)
def test_invalid_statement_is_rejected_with_its_line(repo: Path, statement: str) -> None:
    """SETUP-1."""
    commit_config(repo, f'setup = """\ncheck = 1\n"""\n{statement}\n')
    with pytest.raises(UsageError, match=r"\.peer\.toml, line 4: "):
        read_config(repo)


def test_invalid_file_submits_nothing(shop: RepositoryPeer) -> None:
    """SETUP-1."""
    commit_config(shop.repo, 'chek = "make"\n')
    arguments = ["do", "--as", "core", "--engine", "hand", "--repo", str(shop.repo), "fix it"]
    shop.cli(*arguments, code=2)
    assert shop.cli("task", "list", "--all", "--json", "--as", "core").json == []


def test_copy_lists_ignored_files_and_skips_tracked_ones(repo: Path) -> None:
    (repo / "config").mkdir()
    (repo / ".gitignore").write_text("*.env\n")
    for name in ("config/local.env", "config/tracked.toml", "other.env"):
        (repo / name).touch()
    write_config(repo, copy=["config/", "missing.env"])
    assert list_copied_files(str(repo / "config"), read_config(repo)) == ["config/local.env"]
    assert len(list_warnings(TaskOptions(repo=str(repo)))) == 1
    assert len(list_warnings(TaskOptions(repo=str(repo), on="scout"))) == 2


@pytest.mark.parametrize("entry", ["file.env", "directory.env/key", "directory.env", "unignored"])
def test_copy_refuses_links_and_files_that_are_not_ignored(repo: Path, entry: str) -> None:
    """SETUP-7."""
    (repo.parent / "key").write_text("secret")
    (repo / ".gitignore").write_text("*.env\n")
    write_config(repo, copy=[entry])
    (repo / "file.env").symlink_to(repo.parent / "key")
    (repo / "directory.env").symlink_to(repo.parent)
    (repo / "unignored").touch()
    with pytest.raises(UsageError):
        list_copied_files(str(repo), read_config(repo))
