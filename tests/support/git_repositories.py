"""Git repositories and a peer with a scripted agent, for testing tasks that have a repository."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.core.context import Context, open_peer
from peer.storage.paths import select_identity
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import retention, submit
from peer.tasks.bundles import Bundle, parse_bundle
from peer.tasks.paths import MIRRORS, get_task_dir
from peer.tasks.snapshot import run_unconfined
from peer.tasks.workspace import TaskCommit, commit_workspace, prepare_workspace
from soma_protocol.records import replace
from tests.support import homes
from tests.support.peer_cli import make_network

GIT_IDENTITY = ("-c", "user.name=Me", "-c", "user.email=me@example.org")


def run_git(folder: Path, *arguments: str) -> str:
    """Run git with a test identity, assert success and return its output."""
    process = subprocess.run(
        ["git", *GIT_IDENTITY, *arguments], cwd=folder, capture_output=True, text=True
    )
    assert process.returncode == 0, process.stderr
    return process.stdout.strip()


class RepositoryPeer:
    """A peer whose agent is a shell script, with a small repository to work on."""

    def __init__(self, base: Path) -> None:
        self.cli = make_network(base)
        self.repo = base / "my shop"
        self.repo.mkdir()
        run_git(self.repo, "init", "-q", "-b", "main")
        (self.repo / "price.txt").write_text("wrong\n")
        (self.repo / "test.sh").write_text("grep -q right price.txt\n")
        (self.repo / ".gitignore").write_text("*.log\n")
        run_git(self.repo, "add", ".")
        run_git(self.repo, "commit", "-qm", "start")
        self.script = base / "agent.sh"
        self.prompts = base / "prompts"
        self.cli("config", "set", "engines.hand", f"sh {self.script}", "--as", "core")
        self.peer: Context = open_peer(*select_identity(str(self.cli.home), "peers", "core", None))

    def add_task(self, **overrides: Any) -> Task:
        """Add a task for the scripted agent in the repository."""
        options = TaskOptions(engine="hand", **{"repo": str(self.repo), **overrides})
        return submit.add_task(self.peer, "fix the price", options=options)

    def run_worker(self, script: str) -> None:
        """Run the queued tasks in a worker process, with `script` as the agent."""
        self.script.write_text(f'printf "%s\\0" "$1" >> {self.prompts}\n{script}\n')
        self.cli.run(["work", "--as", "core"])

    def list_prompts(self) -> list[str]:
        """Return the prompts that the agent has received so far."""
        return self.prompts.read_text().split("\0")[:-1]

    def reload(self, task: Task) -> Task:
        return homes.get_task(self.peer, task.id)

    def get_metadata(self, task: Task) -> Any:
        return json.loads(self.reload(task).metadata_json)

    def get_task_dir(self, task: Task) -> Path:
        return Path(get_task_dir(self.peer, task.id))

    def read_branch_file(self, task: Task, name: str) -> str:
        """Return the content of a file on a task's branch."""
        return run_git(self.repo, "show", f"peer/{task.id[:8]}:{name}")

    def commit_files(self, files: dict[str, str]) -> None:
        """Write files to the user's repository and commit them on the current branch."""
        for name, text in files.items():
            (self.repo / name).parent.mkdir(parents=True, exist_ok=True)
            (self.repo / name).write_text(text)
        run_git(self.repo, "add", "--force", "--", *files)
        run_git(self.repo, "commit", "-qm", "add files")

    def list_mirrors(self) -> list[Path]:
        """Return the peer's mirrors."""
        return sorted(Path(self.peer.folder or "", MIRRORS).glob("*.git"))

    def delete_finished_tasks(self) -> None:
        """Run the daily clean-up as if all finished tasks were old."""
        keep_nothing = replace(self.peer.settings.work, keep_days=0)
        self.peer.settings = replace(self.peer.settings, work=keep_nothing)
        retention.delete_old_tasks(self.peer)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[RepositoryPeer]:
    repository_peer = RepositoryPeer(tmp_path)
    yield repository_peer
    repository_peer.peer.home.close()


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


def run_script(shop: RepositoryPeer, task: Task, script: str) -> Path:
    """Prepare a task's workspace, run a script there as its agent, and return the directory."""
    directory = prepare_workspace(shop.peer, task, run_unconfined).directory
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)
    return Path(directory)


def run_attempt(shop: RepositoryPeer, task: Task, script: str) -> TaskCommit:
    """Run a script as a task's agent and commit its work."""
    run_script(shop, task, script)
    return commit_workspace(shop.peer, task, run_unconfined)


def read_objects(repository: Path) -> bytes:
    """Return the content of all objects in a repository, reachable or not."""
    command = ["git", "cat-file", "--batch-all-objects", "--batch"]
    return subprocess.check_output(command, cwd=repository)


def bundle_head(repository: Path, *excluded: str) -> Bundle:
    """Return a bundle of a repository's HEAD, as another peer would send it."""
    command = ["git", "bundle", "create", "-q", "-", "HEAD", *excluded]
    return parse_bundle(subprocess.check_output(command, cwd=repository))
