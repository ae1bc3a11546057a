"""Git repositories and a peer with a scripted agent, for testing tasks that have a repository."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import pytest

from peer.coding.code.git.snapshot import Confine, run_unconfined
from peer.coding.code.merging import gate
from peer.coding.code.merging.merge import select_tasks
from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.code.workspace.worktree import mark_unsaved, prepare_workspace, save_workspace
from peer.coding.tasks import retention
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.lifecycle.merge_state import rebase_queue
from peer.coding.tasks.repository.repositories import open_mirror, prepare_submission
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.accept import accept_results
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.task_paths import MIRRORS, get_task_dir
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.platform.deletion import delete_tree
from soma_protocol import wire
from tests.support.homes import tasks as homes
from tests.support.peer_cli import make_network
from tests.support.repositories import run_git
from tests.support.tasks import submit


def accept_done_tasks(peer: LocalPeer) -> None:
    """Accept the evidence and every file of the unmerged results, as the user."""
    for task in select_tasks(peer, ())[0]:
        if findings := gate.list_findings(peer, [task]):
            paths = [finding.path for finding in findings if finding.path]
            accept_results(peer, [task], paths, [finding.digest for finding in findings])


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
        # With a second slot, a worker would start another one that outlives it.
        settings: dict[str, str | int] = {"engines.hand": f"sh {self.script}", "work.slots": 1}
        update_settings(str(self.cli.get_peer_dir("core")), settings)
        self.peer = self._open_peer()

    def _open_peer(self) -> LocalPeer:
        return open_peer(*select_identity(str(self.cli.home), "peers", "core", None))

    def try_each[Case](self, cases: Iterable[Case]) -> Iterator[Case]:
        """Yield each case with all of the test's files restored to their present state.

        This lets cases share a costly beginning. `peer` is opened again for each of them. The test
        must not start a worker, as commands do, because that would outlive its case.
        """
        base = self.cli.base
        working_directory = os.getcwd()
        with TemporaryDirectory() as backup:
            for number, case in enumerate(cases):
                self.peer.home.close()
                if number == 0:
                    shutil.copytree(base, backup, symlinks=True, dirs_exist_ok=True)
                else:
                    delete_tree(str(base))
                    shutil.copytree(backup, base, symlinks=True)
                    os.chdir(working_directory)
                    # The index has the inodes and times of the deleted files.
                    run_git(self.repo, "update-index", "-q", "--refresh")
                self.peer = self._open_peer()
                print("Case:", case)  # The report of a failure shows it.
                yield case

    def add_task(
        self, text: str = "fix the price", *after: Task, by_agent: bool = False, **overrides: Any
    ) -> Task:
        """Add a task for the scripted agent in the repository."""
        options = TaskOptions(engine="hand", **{"repo": str(self.repo), **overrides})
        after_ids = [task.id for task in after]
        origin = TaskOrigin(by_agent=by_agent)
        return submit.add_task(
            self.peer, text, method="agent", options=options, origin=origin, after=after_ids
        )

    def run_worker(self, script: str) -> None:
        """Run the queued tasks in a worker process, with `script` as the agent."""
        self._write_agent(script)
        self.cli.run(["work", "--as", "core"])

    def run_agents(self, script: str) -> None:
        """Run the tasks that are ready in this process, and leave their results in `merging`."""
        self._write_agent(script)
        run_slot(self.peer, 0, make_task_runner(0))

    def run_merge_queues(self) -> None:
        """Run all baselines, checks and landings that are ready in this process."""
        run_merge_queues(self.peer)

    def run_round(self, script: str) -> None:
        """Give each ready task one attempt, and its result one turn in the merge queue."""
        self.run_merge_queues()
        self.run_agents(script)
        self.run_merge_queues()

    def run_until_idle(self, script: str) -> None:
        """Alternate between the merge queues and the agents in this process until both rest."""
        self.run_merge_queues()
        while homes.has_open_task(self.peer):
            self.run_agents(script)
            self.run_merge_queues()

    def _write_agent(self, script: str) -> None:
        self.script.write_text(f'printf "%s\\0" "$1" >> {self.prompts}\n{script}\n')

    def list_prompts(self) -> list[str]:
        """Return the prompts that the agent has received so far."""
        return self.prompts.read_text().split("\0")[:-1]

    def reload(self, task: Task) -> Task:
        return homes.get_task(self.peer, task.id)

    def get_metadata(self, task: Task) -> Any:
        return wire.dump_changed(self.reload(task).result_metadata)

    def get_task_dir(self, task: Task) -> Path:
        return Path(get_task_dir(self.peer, task.id))

    def get_queue(self, task: Task) -> MergeQueue:
        return homes.get_merge_queue(self.peer, self.reload(task))

    def get_mirror(self, task: Task) -> Path:
        return Path(open_mirror(self.peer, self.get_queue(task)).path)

    def list_outcomes(self, task: Task) -> list[str | None]:
        """Return the outcome of each attempt at a task."""
        return [attempt.outcome for attempt in homes.list_attempts(self.peer, task)]

    def read_branch_file(self, task: Task, name: str) -> str:
        """Return the content of a file on a task's integration branch in the user's repository."""
        return run_git(self.repo, "show", f"{self.get_metadata(task)['branch']}:{name}")

    def commit_files(self, files: dict[str, str]) -> None:
        """Write files to the user's repository and commit them on the current branch."""
        for name, text in files.items():
            (self.repo / name).parent.mkdir(parents=True, exist_ok=True)
            (self.repo / name).write_text(text)
        run_git(self.repo, "add", "--force", "--", *files)
        run_git(self.repo, "commit", "-qm", "add files")

    def command(self, task: Task, action: str, text: str = "", **data: Any) -> None:
        """Apply a user's command to a task without starting a worker."""
        submit_command(self.peer, self.reload(task), action, text, data)

    def advance_branch(self, files: dict[str, str]) -> None:
        """Commit files as the user, and rebase the merge queue on that commit."""
        self.commit_files(files)
        state = prepare_submission(self.peer, str(self.repo), "")
        with self.peer.home.transaction():
            rebase_queue(self.peer, state)

    def list_mirrors(self) -> list[Path]:
        """Return the peer's mirrors."""
        return sorted(Path(self.peer.folder or "", MIRRORS).glob("*.git"))

    def delete_finished_tasks(self) -> None:
        """Run the daily clean-up as if all finished tasks were old."""
        self.peer.settings = self.peer.settings.override({"work.keep_days": 0})
        retention.delete_old_tasks(self.peer)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[RepositoryPeer]:
    repository_peer = RepositoryPeer(tmp_path)
    yield repository_peer
    repository_peer.peer.home.close()


class SavedWork(NamedTuple):
    """A commit in the mirror with an agent's files, and the paths that differ from its base."""

    commit: str
    changed_files: tuple[str, ...]


def run_script(shop: RepositoryPeer, task: Task, script: str) -> Path:
    """Prepare a task's workspace, run a script there as its agent, and return the directory."""
    directory = prepare_workspace(shop.peer, shop.reload(task), run_unconfined).directory
    mark_unsaved(str(shop.get_task_dir(task)))
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)
    return Path(directory)


def save_work(shop: RepositoryPeer, task: Task, confine: Confine = run_unconfined) -> SavedWork:
    """Save a task's workspace as its work, without changing the task's state."""
    commit, _ = save_workspace(shop.peer, shop.reload(task), confine)
    homes.update_task_code(shop.peer, task, saved=commit)
    mirror = open_mirror(shop.peer, shop.get_queue(task))
    return SavedWork(commit, tuple(mirror.list_changed_files(f"{commit}^", commit)))


def list_accepted_scripts(shop: RepositoryPeer, scripts: Sequence[str]) -> list[str]:
    """Run each script as the agent of a new task, and return those whose result is not refused."""
    accepted = []
    for script in scripts:
        with suppress(ChangeRefusedError):
            run_attempt(shop, shop.add_task(), script)
            accepted.append(script)
    return accepted


def run_attempt(shop: RepositoryPeer, task: Task, script: str) -> SavedWork:
    """Run a script as a task's agent and save its work."""
    run_script(shop, task, script)
    return save_work(shop, task)
