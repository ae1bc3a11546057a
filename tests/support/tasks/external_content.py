"""Add real submodules, Git LFS files and git-crypt files to a test repository."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.repositories import run_git

needs_lfs = pytest.mark.skipif(not shutil.which("git-lfs"), reason="git-lfs is not installed")
needs_git_crypt = pytest.mark.skipif(
    not shutil.which("git-crypt"), reason="git-crypt is not installed"
)

# A shell command that succeeds if a checkout has everything that `add_external_content` adds.
READ_ALL_CONTENT = (
    "grep -q apples prices.csv && grep -q wheel vendor/library/part"
    " && grep -q weights vendor/library/model.bin && grep -q spoke vendor/library/inner/part"
)
SUBMODULE_COMMAND = ("-c", "protocol.file.allow=always", "submodule", "--quiet")


def add_external_content(repository: Path) -> None:
    """Commit an LFS file, and a submodule that has an LFS file and a submodule of its own.

    The upstream repositories are created next to `repository`.
    """
    inner = _create_repository(repository.parent / "inner")
    _commit_files(inner, {"part": "spoke\n"})
    library = _create_repository(repository.parent / "library")
    run_git(library, *SUBMODULE_COMMAND, "add", str(inner), "inner")
    (library / "link").symlink_to("part")
    _track_with_lfs(library, "*.bin")
    _commit_files(library, {"part": "wheel\n", "model.bin": "weights\n", ".gitignore": "*.o\n"})

    run_git(repository, *SUBMODULE_COMMAND, "add", str(library), "vendor/library")
    run_git(repository, *SUBMODULE_COMMAND, "update", "--init", "--recursive")
    run_git(repository / "vendor/library", "lfs", "install", "--local", "--skip-repo")
    run_git(repository / "vendor/library", "lfs", "pull")
    _track_with_lfs(repository, "*.csv")
    _commit_files(repository, {"prices.csv": "apples,12\n"})


def add_encrypted_file(repository: Path) -> None:
    """Commit `old.secret` with git-crypt, which leaves "plaintext" in the working tree."""
    run_git(repository, "crypt", "init")
    with (repository / ".gitattributes").open("a") as file:
        file.write("*.secret filter=git-crypt diff=git-crypt\n")
    _commit_files(repository, {"old.secret": "plaintext\n"})


def _create_repository(path: Path) -> Path:
    path.mkdir()
    run_git(path, "init", "-q", "-b", "main")
    return path


def _track_with_lfs(repository: Path, pattern: str) -> None:
    run_git(repository, "lfs", "install", "--local", "--skip-repo")
    run_git(repository, "lfs", "track", pattern)


def _commit_files(repository: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (repository / name).write_text(text)
    run_git(repository, "add", ".")
    run_git(repository, "commit", "-qm", "add files")
