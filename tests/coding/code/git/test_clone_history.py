"""A checkout has the history, the tags, the base branches and the git directory of a clone."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.code.workspace.checkout import Checkout, detach_git_directory
from peer.coding.code.workspace.checks import run_checks
from peer.coding.code.workspace.worktree import load_state
from soma_protocol.errors import SomaError
from tests.support.repositories import read_objects, run_git
from tests.support.tasks.checks import write_config
from tests.support.tasks.git_repositories import (
    RepositoryPeer,
    accept_done_tasks,
    run_attempt,
    run_script,
    save_work,
    shop,
)

pytestmark = pytest.mark.integration

__all__ = ["shop"]


def _assert_same_history(checkout: Path, clone: Path) -> None:
    for command in ("describe --always", "describe --tags --always", "rev-list --count HEAD"):
        assert run_git(checkout, *command.split()) == run_git(clone, *command.split())
    run_git(checkout, "fsck")


def test_check_finds_a_tag_that_is_sixty_commits_old(shop: RepositoryPeer) -> None:
    """REPO-9."""
    run_git(shop.repo, "tag", "-am", "Release", "v1.6.0")
    for _ in range(60):
        run_git(shop.repo, "commit", "-qm", "more", "--allow-empty")
    task = shop.add_task(check="test -d .git/hooks && git describe | grep ^v1.6.0-61-")
    shop.run_until_idle("git describe | grep ^v1.6.0-60- && touch new")
    assert shop.reload(task).state == "done"


def test_checkout_has_base_branches_and_tags_without_their_other_content_or_credentials(
    shop: RepositoryPeer,
) -> None:
    """REPO-9."""
    start = run_git(shop.repo, "rev-parse", "HEAD")
    tags = "".join(f"{start} refs/tags/build/{number}\n" for number in range(3_000))
    (shop.repo / ".git/packed-refs").write_text(tags)
    run_git(shop.repo, "tag", "-am", "Release", "vé1")
    shop.commit_files({"plan": "private plan"})
    run_git(shop.repo, "tag", "-am", "private tag", "v2")
    run_git(shop.repo, "remote", "add", "origin", "https://me:secret@example.org/shop.git")
    run_git(shop.repo, "update-ref", "refs/remotes/origin/next", "HEAD")
    run_git(shop.repo, "remote", "set-head", "origin", "next")
    run_git(shop.repo, "switch", "-qc", "feature", start)
    shop.commit_files({"feature": ""})
    task = shop.add_task()
    checkout = run_script(shop, task, "true")
    _assert_same_history(checkout, shop.repo)
    assert len(run_git(checkout, "tag").split()) == 3_001
    for base in ("main", "origin/next", "origin/HEAD"):
        assert run_git(checkout, "diff", "--name-only", f"{base}...") == "feature"
    assert run_git(checkout, "remote", "get-url", "origin") == "https://example.org/shop.git"
    assert "example.org" not in run_git(checkout, "remote", "get-url", "--push", "origin")
    for objects in map(read_objects, (checkout, shop.get_mirror(task))):
        assert b"private" not in objects
        assert b"secret" not in objects
    save_work(shop, task)
    state = load_state(str(shop.get_task_dir(task)))
    assert state is not None
    assert not state.stray_work


@pytest.mark.parametrize("option", ["--depth=2", "--filter=blob:none", "--filter=tree:0"])
def test_checkout_has_as_much_history_as_an_incomplete_clone(
    shop: RepositoryPeer, tmp_path: Path, option: str
) -> None:
    """REPO-9."""
    shop.commit_files({"price.txt": "newer\n"})
    run_git(shop.repo, "tag", "-am", "Release", "v1")
    shop.commit_files({"price.txt": "newest\n"})
    run_git(shop.repo, "config", "uploadpack.allowFilter", "true")
    run_git(tmp_path, "clone", "-q", option, shop.repo.as_uri(), "incomplete")
    clone = tmp_path / "incomplete"
    for _ in range(2):
        _assert_same_history(run_script(shop, shop.add_task(repo=str(clone)), "true"), clone)
        run_git(clone, "commit", "-qm", "more", "--allow-empty")


def test_changed_tag_reaches_the_workspace_and_voids_earlier_passes(shop: RepositoryPeer) -> None:
    """SETUP-4."""
    write_config(shop.repo, check='test -z "$(git tag)"')
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    task = shop.add_task()
    shop.run_until_idle("touch new; echo ok")
    accept_done_tasks(shop.peer)
    running = shop.add_task()
    run_attempt(shop, running, "touch build.log")
    run_git(shop.repo, "tag", "v1")
    with pytest.raises(SomaError):
        merge_tasks(shop.peer, [task.id])
    rebase_queues(shop.peer, task.id, print)
    queue = shop.get_queue(task)
    assert run_checks(shop.peer, queue, queue.state.root).has_failed_check
    run_script(shop, running, "git describe --tags; test -e build.log")


def test_lost_mirror_gets_the_current_tags(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    run_git(shop.repo, "tag", "v1")
    shutil.rmtree(shop.get_mirror(task))
    run_attempt(shop, task, "git describe --tags")


def test_detached_git_directory_returns_after_a_kill_and_is_never_a_link(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """TEAM-61."""
    task = shop.add_task()
    directory = run_script(shop, task, "git config a.b c; mv .git ../repo.git; touch .git")
    run_script(shop, task, f"git config a.b; rm -rf .git; ln -s {tmp_path} .git")
    with detach_git_directory(Checkout(str(directory))) as git_directory:
        assert not list(Path(git_directory).iterdir())
