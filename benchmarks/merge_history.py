"""The CPU time of landing and merging one task after 500 merged ones, and after one.

The time includes git and the check, but not the start of Python, the submission or the agent. The
worker's clean-up after a merge counts as part of the landing. Every task edits one of 50 files.
In the second comparison, the user commits another file just before the merge.

Only the first earlier task is run. The others are copies of its rows, records and folder, with the
commits and refs that a task leaves in both repositories. Each round adds one task to both sides.
"""

from __future__ import annotations

import base64
import gc
import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from unittest.mock import patch

from benchmarks.measure import Target, compare, format_seconds
from peer.extensions.engines.git.command import Git
from peer.extensions.tasks.dispatch import launcher
from peer.extensions.tasks.lifecycle.merge_records import MergeRecord, store_merge_record
from peer.extensions.tasks.state_keys import FINDINGS
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from soma_protocol.records import replace
from tests.support.harness import in_process
from tests.support.repositories import run_git
from tests.support.tasks.batches import CountingProject
from tests.support.tasks.git_repositories import RepositoryPeer

ROUNDS = 9
TARGETS = ("merging a task after 500 earlier ones takes at most 1.2 × the CPU time after one",)
EARLIER_TASKS = 500
MAX_RATIO = 1.2
MODULES = 50


def run(rounds: int) -> None:
    """Compare the two histories, without and with a commit of the user before each merge."""
    label = f"after {EARLIER_TASKS}"
    for title, has_commit in (("Merge one task", False), ("Commit, then merge one task", True)):
        with _open_project(1) as short, _open_project(EARLIER_TASKS) as long:
            projects = {"after 1": short, label: long}
            trials = {
                name: partial(project.merge_task, has_commit=has_commit)
                for name, project in projects.items()
            }
            compare(title, "after 1", trials, [Target(label, at_most=MAX_RATIO)], rounds)
            for name, project in projects.items():
                landing = format_seconds(median(project.landings_s[-rounds:]))
                merge = format_seconds(median(project.merges_s[-rounds:]))
                print(f"  {name}: {landing} for the landing, {merge} for `peer task merge`")


@contextmanager
def _open_project(earlier_tasks: int) -> Iterator[_Project]:
    with TemporaryDirectory() as home, patch.dict(os.environ, HOME=home, PEER_WORK_SANDBOX="off"):
        shop = RepositoryPeer(Path(home))
        # A search for secrets in the current directory's repository would pad both sides.
        with closing(shop.peer.home), chdir(home):
            project = _Project(shop)
            project.merge_task(has_commit=False)
            [task] = shop.peer.home[TaskStore].list_by_state(("done",))
            _copy_task(shop, task, earlier_tasks - 1)
            yield project


class _Project:
    """A repository, and the CPU times of its landings and merges."""

    def __init__(self, shop: RepositoryPeer) -> None:
        CountingProject(shop, modules=1)
        shop.commit_files({f"part{number}": "old\n" for number in range(MODULES)})
        self._shop = shop
        self._numbers = count()
        self.landings_s: list[float] = []
        self.merges_s: list[float] = []

    def merge_task(self, *, has_commit: bool) -> float:
        """Run a task, and return the CPU seconds of its landing and its merge."""
        shop = self._shop
        number = next(self._numbers)
        task = shop.add_task()
        shop.run_merge_queues()
        shop.run_agents(f"echo {task.id} | tee part{number % MODULES}")
        landing_s = _measure_cpu(shop.run_merge_queues)
        if has_commit:
            shop.commit_files({"notes": f"{number}\n"})
        self.merges_s.append(_measure_cpu(self._run_merge_command))
        self.landings_s.append(landing_s + _measure_cpu(shop.run_merge_queues))
        assert shop.reload(task).is_merged
        return self.landings_s[-1] + self.merges_s[-1]

    def _run_merge_command(self) -> None:
        cli = self._shop.cli
        environment = cli.environment | {"PEER_WORK_SANDBOX": "off"}
        arguments = ["task", "merge", "--as", "core"]
        # A background worker would do a part of the work without being measured.
        with patch.object(launcher, "_is_worker_needed", return_value=False):
            code, _, errors = in_process.run_command(arguments, b"", environment, self._shop.repo)
        assert code == 0, errors


def _measure_cpu(work: Callable[[], object]) -> float:
    gc.collect()
    started_s = _read_cpu_s()
    work()
    return _read_cpu_s() - started_s


def _read_cpu_s() -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


def _copy_task(shop: RepositoryPeer, task: Task, copies: int) -> None:
    """Add tasks that were each submitted, landed and merged like `task`."""
    home = shop.peer.home
    ids = [base64.b32encode(os.urandom(16)).decode().lower()[:26] for _ in range(copies)]
    commits = _create_commits(shop, task, ids)
    head = run_git(shop.repo, "rev-parse", "HEAD")
    with home.transaction():
        for task_id, (parent, landed, arrival) in zip(ids, commits, strict=True):
            copy = home[TaskStore].insert_task(
                task_id, task.text, task.method, task.options, task.added_at
            )
            columns = "state, attempt, result, result_metadata"
            home.db.write(
                f"UPDATE task SET ({columns}) = (SELECT {columns} FROM task WHERE id = ?)"
                " WHERE id = ?",
                task.id,
                task_id,
            )
            for attempt in home[TaskStore].list_attempts(task):
                home[TaskStore].record_attempt(copy, attempt, task.added_at)
            code = replace(task.code, base=parent, parent=parent, landed=(landed,))
            home[TaskStore].set_code(copy, code)
            home.state.put(FINDINGS[task_id], home.state.get(FINDINGS[task.id]))
            store_merge_record(shop.peer, copy, MergeRecord("main", head, {landed: arrival}))
            shutil.copytree(shop.get_task_dir(task), shop.get_task_dir(copy))


def _create_commits(shop: RepositoryPeer, task: Task, ids: list[str]) -> list[tuple[str, str, str]]:
    """Write the commits of tasks, and return each one's parent, landed commit and user's commit."""
    mirror = str(shop.get_mirror(task))
    git = Git.in_own_repository(mirror)
    head = run_git(shop.repo, "rev-parse", "HEAD")
    git.fetch(str(shop.repo), head)
    roles = ("snapshot", "saved", "clone", "landed", "user")
    script = ""
    for number, task_id in enumerate(ids):
        parent = f":{number * len(roles)}" if number else head
        for mark, role in enumerate(roles, number * len(roles) + 1):
            script += (
                f"commit refs/import\nmark :{mark}\ncommitter {role} <me@example.org> "
                f"{task.added_at // 1_000 - len(ids) + number} +0000\n"
                f"data <<END\nWork\n\nPeer-Task: {task_id}\nEND\nfrom {parent}\n"
            )
            script += f"M 644 inline part{number % MODULES}\ndata <<END\n{task_id}\nEND\n"
            script += f"\nget-mark :{mark}\n"
    # Real tasks leave loose objects, which are slower to read than a pack.
    hashes = iter(git.run("-c", "fastimport.unpackLimit=9999", "fast-import", stdin=script).split())
    commits = []
    refs = "delete refs/import\n"
    for task_id in ids:
        by_role = {role: next(hashes) for role in roles}
        for role, commit in by_role.items():
            owner = task_id if role in ("snapshot", "saved") else task.code.queue
            refs += f"update refs/kept/{owner}/{commit} {commit}\n"
        commits.append((head, by_role["landed"], by_role["user"]))
        head = by_role["user"]
    git.run("update-ref", "--stdin", stdin=refs)
    run_git(shop.repo, "-c", "fetch.unpackLimit=9999", "pull", "-q", "--ff-only", mirror, head)
    return commits
