"""Filtered files and submodules are read-only in tasks, so no secret is stored unencrypted."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from peer.bus.mail.updates import flush_outbox
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.git.rules import GitRules
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import MIRRORS
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config.settings_editor import update_settings
from peer.service.tick.phases import run_tick
from soma_protocol.errors import SomaError, UsageError
from tests.support.repositories import global_config, read_objects, run_git
from tests.support.tasks import commands, submit
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.external_content import (
    READ_ALL_CONTENT,
    add_encrypted_file,
    add_external_content,
    needs_git_crypt,
    needs_lfs,
)
from tests.support.tasks.git_repositories import (
    RepositoryPeer,
    list_accepted_scripts,
    run_attempt,
    shop,
)

pytestmark = pytest.mark.integration

__all__ = ["global_config", "shop"]

_RULE = "*.secret filter=crypt\n"
_ADD_SECRET = "echo plain''text > new.secret"


def assert_no_plaintext(*repositories: Path) -> None:
    for repository in repositories:
        assert b"plaintext" not in read_objects(repository), repository


@pytest.mark.parametrize("first_ending", ["echo done", "exit 1", "kill -9 $PPID"])
def test_plaintext_of_git_encrypted_file_is_never_committed_however_the_task_ends(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, first_ending: str
) -> None:
    """REPO-1."""
    shop.commit_files({".gitattributes": _RULE})
    task = shop.add_task()
    script = f"{_ADD_SECRET}; git add .; git commit -qm secret; {first_ending}"
    if first_ending == "exit 1":
        # This worker runs in the test's process, so that it does not wait between tries.
        monkeypatch.setattr("peer.coding.tasks.wire.tasks.RETRY_BACKOFF_MS", (0,))
        shop.script.write_text(script)
        run_slot(shop.peer, 0, make_task_runner(0))
    else:
        shop.run_worker(script)
    shop.run_worker("echo done")
    assert shop.reload(task).state == "failed"
    with pytest.raises(UsageError):
        commands.accept_result(shop.peer, task.id)
    assert_no_plaintext(shop.repo, *shop.list_mirrors())


def test_agent_is_told_which_file_made_its_commit_be_refused_and_can_retry(
    shop: RepositoryPeer,
) -> None:
    """REPO-1."""
    shop.commit_files({".gitattributes": _RULE})
    task = shop.add_task()
    shop.run_until_idle(
        f"rm new.secret @*.secret || {{ {_ADD_SECRET}; touch @key.secret kept; }}; echo ok"
    )
    assert (shop.reload(task).state, shop.get_metadata(task)["changed"]) == ("done", ["kept"])
    assert "new.secret" in shop.reload(task).reason + shop.list_prompts()[1]
    assert "@key" not in shop.list_prompts()[1]


def test_agent_cannot_unprotect_a_git_filtered_file_by_editing_gitattributes(
    shop: RepositoryPeer,
) -> None:
    """REPO-1."""
    scripts = [
        "echo plaintext > old.secret",
        "rm old.secret",
        "mkdir -p a/b; echo plaintext > a/b/new.secret",
        f"rm .gitattributes; {_ADD_SECRET}",
        "mkdir a; echo '* -filter' > a/.gitattributes; echo plaintext > a/new.secret",
        f"echo '* -filter' > .git/info/attributes; {_ADD_SECRET}",
        "echo '*.bin filter=lfs' >> .gitattributes; echo plaintext > new.bin",
        "rm .gitattributes",
    ]
    shop.commit_files({".gitattributes": _RULE, "old.secret": "ciphertext"})
    assert list_accepted_scripts(shop, scripts) == []
    assert_no_plaintext(shop.repo, *shop.list_mirrors())


def test_git_filtered_file_stays_read_only_after_earlier_attempt_deleted_gitattributes(
    shop: RepositoryPeer,
) -> None:
    """REPO-1."""
    shop.commit_files({".gitattributes": _RULE})
    task = shop.add_task()
    run_attempt(shop, task, "rm .gitattributes")
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, task, _ADD_SECRET)


@pytest.mark.parametrize("location", ["info", "global", "configured"])
def test_filter_in_local_or_global_git_attributes_makes_files_read_only_for_tasks(
    shop: RepositoryPeer, global_config: Path, location: str
) -> None:
    """REPO-1."""
    path = {
        "info": shop.repo / ".git" / "info" / "attributes",
        "global": global_config / "attributes",
        "configured": global_config / "other",
    }[location]
    path.write_text("[attr]encrypted filter=crypt\n*.secret encrypted\n")
    if location == "configured":
        run_git(shop.repo, "config", "core.attributesFile", str(path))
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, shop.add_task(), _ADD_SECRET)


@pytest.mark.parametrize(
    ("state", "directory"), [("untracked", "subdirectory"), ("only staged", "")]
)
def test_filter_in_uncommitted_gitattributes_makes_files_read_only_for_tasks(
    shop: RepositoryPeer, state: str, directory: str
) -> None:
    """REPO-1."""
    attributes = shop.repo / ".gitattributes"
    attributes.write_text("/new.secret filter=crypt\n")
    if state == "only staged":
        run_git(shop.repo, "add", ".gitattributes")
        attributes.write_text("")
    (shop.repo / directory).mkdir(exist_ok=True)
    task = submit.add_task(
        shop.peer, "add it", options=TaskOptions(repo=str(shop.repo / directory))
    )
    assert run_attempt(shop, task, "touch plain").changed_files == ("plain",)
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, task, _ADD_SECRET)
    assert_no_plaintext(shop.repo, *shop.list_mirrors())


@pytest.mark.parametrize("scope", ["--local", "--worktree"])
def test_filter_in_linked_worktrees_attributes_file_makes_files_read_only_for_tasks(
    shop: RepositoryPeer, tmp_path: Path, scope: str
) -> None:
    """REPO-1: the rule is also among those that a remote worker receives."""
    worktree = tmp_path / "linked"
    run_git(shop.repo, "config", "extensions.worktreeConfig", "true")
    run_git(shop.repo, "worktree", "add", "-q", str(worktree))
    run_git(worktree, "config", scope, "core.attributesFile", ".rules")
    (worktree / ".rules").write_text(_RULE)
    task = submit.add_task(shop.peer, "add it", options=TaskOptions(repo=str(worktree)))
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, task, _ADD_SECRET)
    assert open_mirror(shop.peer, shop.get_queue(task)).read_rules().global_attributes == _RULE


def test_users_global_git_filter_does_not_decrypt_files_for_the_agent(
    shop: RepositoryPeer, global_config: Path
) -> None:
    shop.commit_files({".gitattributes": _RULE, "old.secret": "ciphertext"})
    (global_config / "config").write_text('[filter "crypt"]\nsmudge = echo plaintext\n')
    result = run_attempt(
        shop, shop.add_task(), "grep -q ciphertext old.secret; touch old.secret new"
    )
    assert result.changed_files == ("new",)


@needs_git_crypt
def test_git_crypt_repository_allows_changes_to_plain_files_only(shop: RepositoryPeer) -> None:
    """REPO-1."""
    run_git(shop.repo, "crypt", "init")
    attributes = "* text=auto\n*.secret filter=git-crypt diff=git-crypt\n"
    shop.commit_files({".gitattributes": attributes, "old.secret": "plaintext"})
    task = shop.add_task()
    result = run_attempt(shop, task, "grep -qa GITCRYPT old.secret; echo right > price.txt")
    assert result.changed_files == ("price.txt",)
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, task, _ADD_SECRET)
    assert_no_plaintext(shop.repo, *shop.list_mirrors())


def test_submodules_are_read_only_and_nested_repositories_refused(shop: RepositoryPeer) -> None:
    """REPO-1."""
    scripts = [
        "touch library/new",
        "rmdir library",
        "rmdir library; touch library",
        "git init -q library",
        "echo 'url = elsewhere' >> .gitmodules",
        "git init -q nested; touch nested/file",
        "rm test.sh; git init -q test.sh",
    ]
    head = run_git(shop.repo, "rev-parse", "HEAD")
    run_git(shop.repo, "update-index", "--add", "--cacheinfo", f"160000,{head},library")
    shop.commit_files({".gitmodules": '[submodule "library"]\npath = library\n'})
    assert list_accepted_scripts(shop, ["touch new", *scripts]) == ["touch new"]


def _run_remote_task(shop: RepositoryPeer, script: str, check: str = "") -> Task:
    """Let `scout` coordinate and run a task in this process, and return it once it has finished."""
    shop.cli("squad", "add", "dev", "core", "scout")
    settings = {
        "engines.hand": f"sh {shop.script}",
        "work.normal": "hand",
        "work.trusted_squads": "dev",
    }
    update_settings(str(shop.cli.get_peer_dir("scout")), settings)
    shop.script.write_text(script)
    options = TaskOptions(on="scout", repo=str(shop.repo), check=check)
    task = submit.add_task(shop.peer, "add it", options=options)
    with open_local_peer(shop.cli, "scout") as worker:
        for _ in range(20):
            for peer in (shop.peer, worker):
                run_tick(peer)
                run_slot(peer, 0, make_task_runner(0))
                run_merge_queues(peer)
                flush_outbox(peer, assign.dispatch_pending(peer))
            if shop.reload(task).is_finished:
                break
    return shop.reload(task)


def _list_remote_mirrors(shop: RepositoryPeer) -> list[Path]:
    return list((shop.cli.get_peer_dir("scout") / MIRRORS).glob("*.git"))


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["echo done", "exit 1"])
def test_remote_task_fails_if_it_adds_a_file_covered_by_a_git_filter(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    """XFER-1, REPO-1: the worker learns the submitter's attributes and stores nothing."""
    (shop.repo / ".git" / "info" / "attributes").write_text(_RULE)
    monkeypatch.setattr("peer.coding.tasks.wire.tasks.RETRY_BACKOFF_MS", (0,))
    assert _run_remote_task(shop, f"{_ADD_SECRET}; {ending}").state == "failed"
    [remote_mirror] = _list_remote_mirrors(shop)
    assert_no_plaintext(shop.repo, *shop.list_mirrors(), remote_mirror)


@pytest.mark.slow
def test_plaintext_from_a_coordinator_that_ignores_a_git_filter_is_never_merged(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REPO-1."""
    (shop.repo / ".git" / "info" / "attributes").write_text(_RULE)
    monkeypatch.setattr(
        "peer.coding.tasks.transfer.artifacts._parse_attributes", lambda _: GitRules()
    )
    _run_remote_task(shop, f"{_ADD_SECRET}; echo done")
    assert b"plaintext" in read_objects(*_list_remote_mirrors(shop))
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    with pytest.raises(SomaError):
        merge_tasks(shop.peer, [])
    assert_no_plaintext(shop.repo)


@pytest.mark.slow
@needs_lfs
@needs_git_crypt
def test_remote_task_gets_read_only_external_content_and_no_decrypted_content(
    shop: RepositoryPeer,
) -> None:
    """REPO-1, REPO-2, REPO-4, MORN-3."""
    add_external_content(shop.repo)
    add_encrypted_file(shop.repo)
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    has_content = f"grep -qa GITCRYPT old.secret && {READ_ALL_CONTENT}"
    script = (
        f"{has_content} || exit 1; rm vendor/library/new && echo right > price.txt"
        " || touch vendor/library/new; echo done"
    )
    assert _run_remote_task(shop, script, f"{has_content} && sh test.sh").state == "done"
    merge_tasks(shop.peer, [], recheck=False)  # This check passes only on the encrypted file.
    subprocess.run(["sh", "-c", f"{READ_ALL_CONTENT} && sh test.sh"], cwd=shop.repo, check=True)
    assert (shop.repo / "old.secret").read_text() == "plaintext\n"
    assert_no_plaintext(shop.repo, *shop.list_mirrors(), *_list_remote_mirrors(shop))
