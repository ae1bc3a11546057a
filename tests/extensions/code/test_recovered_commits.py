"""The commits of a recovered task are merged only after their acceptance."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.tasks.replication import lost_tasks, recovery
from peer.extensions.tasks.replication.lost_tasks import list_lost_tasks
from peer.kernel.platform.deletion import delete_tree
from tests.support.homes import tasks as homes
from tests.support.repositories import global_config, run_git
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["global_config", "shop", "squad"]


@pytest.mark.integration
@pytest.mark.parametrize("name", ["core", "librarian"])
def test_result_is_merged_in_a_fresh_clone_only_after_its_acceptance(
    squad: RemoteSquad, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """RECOVER-2: the lost machine also had a commit that the clone lacks."""
    cli = squad.shop.cli
    run_git(
        tmp_path,
        "clone",
        "-q",
        "-cuser.name=Me",
        "-cuser.email=me@example.org",
        str(squad.shop.repo),
        "fresh",
    )
    run_git(squad.shop.repo, "remote", "add", "origin", str(squad.shop.repo))
    squad.shop.commit_files({"unpushed": "1"})
    task = squad.submit("echo 12 >price", check="test -e price")
    squad.run_night(task)
    peer = squad.submitter if name == "core" else squad.worker
    if name == "core":
        delete_tree(str(squad.shop.get_mirror(task)))
        homes.forget_task(peer, task)
    else:
        monkeypatch.setattr(lost_tasks, "is_heir", lambda *_: True)
    recovery.request_lost_tasks(peer)
    squad.step(squad.coordinator, peer)
    clone = tmp_path / "fresh"
    assert recovery.select_recoverable(peer, list_lost_tasks(peer), "") == []
    selected = recovery.select_recoverable(peer, list_lost_tasks(peer), str(clone))
    recovery.recover_tasks(peer, selected, str(clone))
    squad.step(squad.coordinator, peer)
    cli("task", "merge", task.id, "--as", name, code=6)
    cli("task", "accept", task.id, "--as", name)
    cli("task", "merge", task.id, "--as", name)
    assert run_git(clone, "diff", "--name-only", "origin/HEAD", "HEAD").split() == ["price"]
