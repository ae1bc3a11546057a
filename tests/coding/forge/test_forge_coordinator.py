"""A hostile coordinator of a task that has a pull request."""

from __future__ import annotations

from functools import partial
from unittest import mock

import pytest

from peer.coding.code.merging.errors import MergeError
from peer.coding.forge.polling import publication
from peer.coding.forge.pull_requests.publish import publish_tasks
from peer.coding.forge.views import summarize_forges
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.commands import apply_command, submit_command
from tests.support.forge.fake import FakeForge
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]


def test_coordinator_adds_commits_only_after_a_return(squad: RemoteSquad) -> None:
    """FORGE-69."""
    peer, repo, forge = squad.submitter, squad.shop.repo, FakeForge()
    squad.shop.commit_files({".peer.toml": 'check = "test -s price.txt"\n'})
    remote = str(repo.parent / "remote")
    run_git(repo, "clone", "-q", ".", remote)
    run_git(repo, "remote", "add", "-f", "origin", remote)
    text = "RUN echo right >price.txt; echo more >>notes.txt; echo ok END"
    task = submit.add_task(peer, text, options=TaskOptions(squad="dev", repo=str(repo)))
    squad.run_night(task, awake=True)
    publish_tasks(peer, [task.id], forge=forge)

    coordinated = homes.get_task(squad.coordinator, task.id)
    with squad.coordinator.home.transaction():
        apply_command(squad.coordinator, coordinated, "reject", "Again", {}, "")
    squad.run_night(task, awake=True)
    with pytest.raises(MergeError):
        publish_tasks(peer, [task.id], forge=forge, is_automatic=True)
    with mock.patch.object(publication, "publish_tasks", partial(publish_tasks, forge=forge)):
        publication.publish_ready_work(peer)
    [problem] = summarize_forges(peer)["problems"]
    assert problem["severity"] == "critical"
    assert f"peer task diff {task.id[:8]}" in problem["remedy"]

    submit_command(peer, homes.get_task(peer, task.id), "reject", "Again")
    squad.step(peer)
    squad.run_night(task, awake=True)
    outcome = publish_tasks(peer, [task.id], forge=forge, is_automatic=True)
    assert outcome.pull_requests[0].is_changed
    assert not summarize_forges(peer)["problems"]
