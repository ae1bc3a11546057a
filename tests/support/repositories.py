"""Small git repositories, and the output with which a scripted agent submits its result."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

GIT_IDENTITY = ("-c", "user.name=Me", "-c", "user.email=me@example.org")
# Without this, a scripted agent that has changed nothing has only ended its turn.
FINISH = """echo '{"result": "ok"}'"""


def finish_with_output(script: str) -> str:
    """Return an agent that submits a script's output as its result."""
    encode = "import json, sys; print(json.dumps(dict(result=sys.stdin.read())))"
    return f"({script}) | {sys.executable} -ISc '{encode}'"


def run_git(folder: Path, *arguments: str) -> str:
    """Run git with a test identity, assert success and return its output."""
    process = subprocess.run(
        ["git", *GIT_IDENTITY, *arguments], cwd=folder, capture_output=True, text=True
    )
    assert process.returncode == 0, process.stderr
    return process.stdout.strip()


@pytest.fixture
def repo(tmp_path: Path) -> Path:
    path = tmp_path / "shop"
    path.mkdir()
    run_git(path, "init", "-q", "-b", "main")
    (path / "price.txt").write_text("wrong\n")
    run_git(path, "add", ".")
    run_git(path, "commit", "-qm", "start")
    return path


@pytest.fixture
def global_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty directory for the user's global `config`, `ignore` and `attributes`."""
    directory = tmp_path / "xdg" / "git"
    directory.mkdir(parents=True)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(directory.parent))
    return directory


def read_objects(repository: Path) -> bytes:
    """Return the content of all objects in a repository, reachable or not."""
    command = ["git", "cat-file", "--batch-all-objects", "--batch"]
    return subprocess.check_output(command, cwd=repository)
