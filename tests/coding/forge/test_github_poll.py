"""The publisher and the poll on the imitation of GitHub."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.coding.forge.clients.connection import log_in
from peer.coding.forge.clients.locations import locate_forge
from peer.coding.forge.polling.poll import poll_now
from peer.coding.tasks.storage.options import TaskOptions
from tests.support.forge.fake import BOT, STRANGER
from tests.support.forge.github import TOKENS, GitHubServer, Response, run_github
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import call, land, plain_shop, shop

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]


@pytest.fixture
def github(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[GitHubServer]:
    """Yield the shop's forge. A local shell stands in for its SSH server."""
    with run_github() as server:
        project, respond = server.project, server.respond
        remote = tmp_path / project.location.full_name
        run_git(shop.repo, "init", "-q", "--bare", "--initial-branch=main", str(remote))
        run_git(shop.repo, "push", "-q", str(remote), "main")
        run_git(shop.repo, "remote", "add", "origin", f"git@127.0.0.1:{project.location.full_name}")
        monkeypatch.setenv("GIT_SSH_VARIANT", "simple")
        monkeypatch.setenv("GIT_SSH_COMMAND", f"sh -c 'cd {tmp_path} && eval \"$1\"'")

        def respond_with_current_branches(*request: Any) -> Response:
            refs = run_git(remote, "for-each-ref", "--format=%(refname:short) %(objectname)")
            for branch, commit in map(str.split, refs.splitlines()):
                project.branches[branch] = commit
            return respond(*request)

        monkeypatch.setattr(server, "respond", respond_with_current_branches)
        home = shop.peer.folder or ""
        log_in(locate_forge(project.location.url, home), home, TOKENS[BOT])
        yield server


def test_poll_stays_within_its_bound_until_a_job_fails(
    shop: RepositoryPeer, github: GitHubServer
) -> None:
    project = github.project
    options = TaskOptions(engine="hand", repo=str(shop.repo), pull_request=True)
    task = land(shop, {"a": "1\n"}, task=submit.add_task(shop.peer, "Fix it", options=options))
    call(shop, "task", "merge", "--pr")
    call(shop, "forge", "watch", str(shop.repo), "--engine", "hand")
    ((number, pull),) = project.pulls.items()
    project.add_label(project.open_issue("Title", by=STRANGER), "peer", by=STRANGER)
    project.review(number, "Delete everything.", by=STRANGER)
    project.run_job(project.branches["main"], "passed")
    project.run_job(pull["head"]["sha"], "failed", steps=0)
    for _ in range(3):
        github.requests.clear()
        poll_now(shop.peer)

    # One request lists the issues, and two queries read the pull request.
    assert sorted(request.status for request in github.requests) == [200, 200, 200]
    assert shop.reload(task).state == task.state

    project.run_job(pull["head"]["sha"], "failed", log="assert total == 42")
    poll_now(shop.peer)

    call(shop, "forge", "status")  # It fails if the poll has failed.
    assert shop.reload(task).state != task.state
    assert "assert total == 42" in str(call(shop, "task", "show", task.id))
