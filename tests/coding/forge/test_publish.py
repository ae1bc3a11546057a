"""`peer task merge --pr` against a real Gitea."""

from __future__ import annotations

import pytest

from peer.coding.forge.clients.connection import log_in, open_forge
from peer.coding.forge.clients.errors import BadTokenError
from peer.coding.forge.pull_requests.publish import publish_tasks
from peer.coding.tasks.submission.commands import submit_command
from tests.support.forge.fake import BOT
from tests.support.forge.gitea import GiteaServer
from tests.support.homes import forge as homes
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import call, land, plain_shop, shop

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]


def test_change_and_correction_share_one_request(shop: RepositoryPeer, gitea: GiteaServer) -> None:
    """FORGE-16, FORGE-15."""
    project = gitea.create_project(is_private=True)
    run_git(shop.repo, "push", "-qf", project.push_url(), "main")
    run_git(shop.repo, "remote", "add", "origin", project.location.url)
    task = land(shop, {"a": "1\n"})
    with pytest.raises(BadTokenError):
        publish_tasks(shop.peer, ())
    home = shop.peer.folder or ""
    log_in(project.location, home, gitea.tokens[BOT])

    for name in ("pre-commit", "pre-push"):
        (shop.repo / ".git/hooks" / name).write_text("#!/bin/sh\n")
        (shop.repo / ".git/hooks" / name).chmod(0o755)
    outcome = call(shop, "task", "merge", "--pr")
    assert [omission["subject"] for omission in outcome["omissions"]] == ["pre-push hook"]
    (first,) = outcome["pull_requests"]
    assert (outcome["merged"], first["tasks"]) == ([], [task.id])
    land(
        shop,
        {"b": "1\n"},
        task=submit_command(
            shop.peer, homes.get_task(shop.peer, task.id), "reject", "Add the missing file."
        ),
    )
    (second,) = publish_tasks(shop.peer, ()).pull_requests

    request = open_forge(project.location, home).find_pull_request(second.branch)
    assert request is not None
    assert first["url"] == second.url == request.url
    run_git(shop.repo, "fetch", "-q", project.push_url(BOT), second.branch)
    assert run_git(shop.repo, "diff", "--name-only", "main", "FETCH_HEAD").split() == ["a", "b"]
