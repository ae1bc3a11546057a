"""Put results into a merge queue without agents, and count the runs of the repository's check."""

from __future__ import annotations

import json
from typing import Any

from peer.coding.tasks.git.trees import Tree
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.rows import Task
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer

_UNUSED_SLOT = 99


class CountingProject:
    """A repository whose check runs `tests/test_*.sh`. Each module's test fails if it is empty."""

    def __init__(self, shop: RepositoryPeer, modules: int = 4) -> None:
        self.shop = shop
        self._runs = shop.repo.parent / "runs"
        run_git(shop.repo, "config", "user.name", "Me")
        run_git(shop.repo, "config", "user.email", "me@example.org")
        files = {
            ".peer.toml": f"check = {json.dumps(f'echo >> {self._runs}; sh test.sh')}\n",
            "test.sh": 'for name in tests/test_*.sh; do sh -e "$name" || exit 1; done\n',
        }
        for number in range(modules):
            files[f"module{number}"] = "old\n"
            files[f"tests/test_{number}.sh"] = f"test -s module{number}\n"
        shop.commit_files(files)

    def enqueue(self, *changes: dict[str, str], **options: list[Any]) -> list[Task]:
        """Make results with some files ready at once. Each option has one value per result."""
        shop = self.shop
        peer = shop.peer
        tasks = [
            shop.add_task(**{name: values[position] for name, values in options.items()})
            for position in range(len(changes))
        ]
        self.count_queue_runs()
        queue = shop.get_queue(tasks[0])
        git = open_mirror(peer, queue).git
        base = Tree(git, queue.state.tip)
        for files in changes:
            entries = {
                path: base.entries["test.sh"]._replace(
                    object_id=git.run("hash-object", "-w", "--stdin", stdin=text)
                )
                for path, text in files.items()
            }
            saved = git.create_commit(base.replace_entries(entries), [base.name], "peer", "Work")
            now_ms = peer.clock.wall_ms()
            with peer.home.transaction():
                task = homes.claim_task(peer, _UNUSED_SLOT, now_ms)
                assert task is not None
                homes.update_task_code(peer, merge_state.fix_base(peer, task), saved=saved)
                homes.apply_task_event(peer, shop.reload(task), "enqueued", now_ms, result="ok")
        return tasks

    def count_queue_runs(self) -> int:
        """Run the merge queue until it rests, and return how often the check ran."""
        self._runs.write_text("")
        self.shop.run_merge_queues()
        return self.count_runs()

    def count_runs(self) -> int:
        """Return how often the check has run since the merge queue was last started."""
        return len(self._runs.read_text())


def change_module(number: int, *, is_bad: bool = False) -> dict[str, str]:
    """Return a change that rewrites an even module's test, or adds a test for an odd module."""
    test = f"tests/test_{number}{'_new' if number % 2 else ''}.sh"
    return {f"module{number}": "" if is_bad else "new\n", test: f"grep -q new module{number}\n"}
