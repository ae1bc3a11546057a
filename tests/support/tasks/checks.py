"""A repository with a `.peer.toml`, on whose commits tests run setup and checks directly."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from peer.coding.code.workspace.checks import CheckResult, run_checks
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git
from tests.support.tasks import submit


def write_config(repository: Path, **values: object) -> None:
    """Write and commit a `.peer.toml`, together with all other changes."""
    lines = [f"{key} = {json.dumps(value)}\n" for key, value in values.items()]
    (repository / ".peer.toml").write_text("".join(lines))
    run_git(repository, "init", "-q", "-b", "main")
    run_git(repository, "add", ".")
    run_git(repository, "commit", "-qm", "configure", "--allow-empty")


class CheckedRepository:
    """A repository and the peer `core`. No worker is started, so tasks stay where they are."""

    def __init__(self, cli: PeerCli, path: Path) -> None:
        self.cli = cli
        self.path = path
        path.mkdir()
        (path / "price.txt").write_text("wrong\n")
        (path / ".gitignore").write_text(".env\nsecrets/\n")
        self.peer: LocalPeer = open_peer(*select_identity(str(cli.home), "peers", "core", None))
        self.log: list[str] = []

    def submit(self, task_check: str = "", *, by_agent: bool = False, **config: object) -> Task:
        """Commit a `.peer.toml` with these values, and add a task."""
        write_config(self.path, **config)
        options = TaskOptions(repo=str(self.path), check=task_check)
        self.task = submit.add_task(
            self.peer, "fix the price", options=options, origin=TaskOrigin(by_agent=by_agent)
        )
        return self.task

    @property
    def queue(self) -> MergeQueue:
        return homes.get_merge_queue(self.peer, self.task)

    def add_result(self, files: dict[str, str], *existing: str) -> str:
        """Put a commit into the mirror, as a landing would, and leave the user's branch alone."""
        run_git(self.path, "checkout", "-q", "--detach")
        for name, text in files.items():
            (self.path / name).write_text(text)
        run_git(self.path, "add", "--force", "--", *files, *existing)
        run_git(self.path, "commit", "-qm", "result")
        repository = UserRepository(str(self.path))
        open_mirror(self.peer, self.queue).fetch_from_user(repository, repository.head)
        run_git(self.path, "checkout", "-q", "main")
        return repository.head

    def check(
        self, commit: str = "", *, should_stop: Callable[[], bool] = lambda: False
    ) -> CheckResult:
        """Run the task's checks on a commit, by default the user's."""
        queue = self.queue
        return run_checks(
            self.peer,
            queue,
            commit or queue.state.root,
            self.task,
            log=self.log.append,
            should_stop=should_stop,
        )
