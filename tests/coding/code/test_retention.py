"""The daily deletion of old tasks."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path

import pytest

from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.tasks.lifecycle.states import OPEN_STATES
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config import settings_editor
from tests.support.homes import tasks as homes
from tests.support.network import (
    FolderNetwork,
)
from tests.support.repositories import FINISH
from tests.support.tasks import submit

_GIT_IDENTITY = ("-c", "user.name=Me", "-c", "user.email=me@example.org")


@pytest.mark.integration
def test_old_tasks_are_deleted_unless_they_have_dependents_or_uncommitted_files(
    tmp_path: Path,
) -> None:

    network = FolderNetwork(tmp_path, ("core",))
    peer = network.peers["core"]
    file = tmp_path / "plan.txt"
    file.write_text("north")
    old = submit.add_task(peer, "echo old", files=[str(file)])
    needed = submit.add_task(peer, "echo needed")
    shop = tmp_path / "shop"
    for args in ("init -q shop", "-C shop commit -q --allow-empty -m begun"):
        subprocess.run(["git", *_GIT_IDENTITY, *args.split()], cwd=tmp_path, check=True)
    engine_command = shlex.join(["sh", "-c", f"echo left > ignored.log; {FINISH}"])
    settings_editor.save_setting(peer.folder or "", "engines.hand", engine_command)
    (shop / ".git" / "info" / "exclude").write_text("*.log\n")
    submit.add_task(peer, "leave a log", options=TaskOptions(engine="hand", repo=str(shop)))
    in_review = submit.add_task(peer, "judge me", options=TaskOptions(engine="hand", review=True))
    submit.add_task(peer, "echo later", after=[needed.id, in_review.id])
    assert run_slot(peer, 0, make_task_runner(0)) == 4
    run_merge_queues(peer)
    folder = Path(get_task_dir(peer, old.id))
    network.run_rounds(80 * 4)
    assert (folder / "files" / "plan.txt").is_file()
    network.run_rounds(12 * 4)
    assert not folder.exists()
    assert sorted(task.text for task in homes.list_tasks(peer, *OPEN_STATES, "done")) == [
        "echo later",
        "echo needed",
        "judge me",
        "leave a log",
    ]
    assert any("ignored.log" in problem.text for problem in homes.list_problems(peer))
    network.close()
