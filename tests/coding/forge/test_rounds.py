"""Rounds of feedback with a real Gitea, real git and a shell script as the agent."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.forge.clients.connection import log_in
from peer.coding.forge.clients.gitea import GiteaForge
from peer.coding.forge.polling.poll import poll_now
from peer.coding.tasks.storage.options import TaskOrigin
from tests.support.forge.fake import BOT
from tests.support.forge.gitea import GiteaServer
from tests.support.homes import forge as homes
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop

__all__ = ["shop"]

pytestmark = pytest.mark.integration


def test_conflict_and_discussion_are_settled_in_one_pull_request(
    gitea: GiteaServer, shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The script is outside the checkout, where a confined agent could not read it.
    monkeypatch.setattr(TaskOrigin, "requires_sandbox", False)
    project = gitea.create_project(is_empty=True, is_private=True)
    forge = GiteaForge(project.location, gitea.tokens[BOT])
    shop.commit_files({".peer.toml": 'check = "test ! -e broken"\n'})
    run_git(shop.repo, "push", project.push_url(), "main")
    run_git(shop.repo, "remote", "add", "origin", project.location.url)
    run_git(shop.repo, "config", "user.name", "User")
    run_git(shop.repo, "config", "user.email", "user@example.com")
    wait_until(lambda: not project.call("GET", "")["empty"])
    log_in(project.location, shop.peer.folder or "", gitea.tokens[BOT])
    task = shop.add_task(pull_request=True)

    def poll_until(condition: Callable[[], object]) -> None:
        def poll() -> object:
            poll_now(shop.peer)
            assert not {"forge", "publication"} & {
                problem.kind for problem in homes.list_problems(shop.peer)
            }
            return condition()

        wait_until(poll)

    def work(script: str, state: str = "done") -> None:
        poll_until(lambda: shop.reload(task).state in ("open", "waiting"))
        shop.run_until_idle(f"{script} && echo Done.")
        assert shop.reload(task).state == state, shop.reload(task).reason
        poll_now(shop.peer)

    work("echo right > price.txt")
    (row,) = homes.list_pull_requests(shop.peer)
    project.commit_file("main", "price.txt", "other\n")
    rebase_queues(shop.peer, task.id)
    shop.run_merge_queues()
    work("grep -q '^<<<<<<<' price.txt && echo both > price.txt")

    project.review(row.number, lines=[("price.txt", 1, "Why both?")])
    work("echo each > price.txt")
    assert "| Why both?" in "".join(shop.list_prompts())
    (row,) = homes.list_pull_requests(shop.peer)
    poll_until(lambda: forge.get_pull_request(row.number).head_commit == row.head)

    project.squash(row.number)
    poll_until(lambda: shop.reload(task).is_merged)
    run_git(shop.repo, "fetch", project.push_url(), "main")
    assert run_git(shop.repo, "show", "FETCH_HEAD:price.txt") == "each"
