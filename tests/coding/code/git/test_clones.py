"""Agents and checks work in private clones, which are treated as hostile afterwards."""

from __future__ import annotations

import copy
import os
import shutil
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.git.user_repository import UserRepository, read_status
from peer.coding.tasks.repository.repositories import open_mirror, prepare_submission
from peer.coding.tasks.storage.rows import Task
from peer.platform.deletion import delete_tree
from soma_protocol.errors import SomaError, UsageError
from tests.support.repositories import global_config, read_objects, run_git
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.git_repositories import (
    RepositoryPeer,
    run_attempt,
    run_script,
    save_work,
    shop,
)

pytestmark = pytest.mark.integration

__all__ = ["global_config", "shop"]


def test_tasks_git_clone_has_only_its_history_and_no_link_to_other_repositories(
    shop: RepositoryPeer,
) -> None:
    """TEAM-60: also after the clone has moved to a newer commit."""
    run_git(shop.repo, "switch", "-qc", "private")
    shop.commit_files({"plan": "private plan"})
    run_git(shop.repo, "tag", "v1")
    run_attempt(shop, shop.add_task(), "echo other task > other")
    run_git(shop.repo, "switch", "-q", "main")
    task = shop.add_task()
    (mirror,) = shop.list_mirrors()
    for number in range(2):
        directory = run_script(shop, task, "true")
        git_directory = directory / ".git"
        assert run_git(directory, "rev-parse", "--absolute-git-dir") == str(git_directory)
        commits = run_git(directory, "for-each-ref", "--format=%(objectname)").split()
        assert set(commits) == {run_git(shop.repo, "rev-parse", "main")}
        assert run_git(directory, "status", "--porcelain") == ""
        assert b"private plan" not in read_objects(directory)
        assert b"other task" not in read_objects(directory)
        for path in filter(Path.is_file, git_directory.rglob("*")):
            assert path.stat().st_nlink == 1
            assert mirror.name.encode() not in path.read_bytes(), path
            assert bytes(shop.repo) not in path.read_bytes(), path
        shop.advance_branch({"more": str(number)})
    assert not (shop.repo / ".git" / "worktrees").exists()


def test_each_coordinator_submitter_and_repository_gets_a_separate_git_mirror(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """TEAM-60: the others can name any repository."""
    run_git(tmp_path, "clone", "-q", str(shop.repo), "other")
    own = shop.get_queue(shop.add_task())
    queues = [
        own,
        shop.get_queue(shop.add_task(repo=str(tmp_path / "other"))),
        own._replace(submitter="scout@lab"),
        own._replace(submitter="librarian@lab"),
        own._replace(submitter="scout@lab", coordinator="librarian@lab"),
    ]
    assert len({open_mirror(shop.peer, queue).path for queue in queues}) == len(queues)


def test_concurrent_tasks_share_a_git_mirror_despite_stale_locks(shop: RepositoryPeer) -> None:
    tasks = [shop.add_task() for _ in range(4)]

    def run_in_thread(task: Task) -> None:
        own_shop = copy.copy(shop)
        with open_local_peer(shop.cli, "core") as own_shop.peer:
            run_attempt(own_shop, task, f"echo {task.id} > id")

    with ThreadPoolExecutor(len(tasks)) as pool:
        list(pool.map(run_in_thread, tasks))
    (mirror,) = shop.list_mirrors()
    for task in tasks:
        assert run_git(mirror, "show", f"{shop.reload(task).code.saved}:id") == task.id
    run_git(mirror, "fsck")
    (mirror / "packed-refs.lock").touch()
    assert run_attempt(shop, tasks[0], "touch more").changed_files == ("id", "more")


def test_git_ignored_files_survive_when_the_clone_moves_to_a_newer_commit(
    shop: RepositoryPeer,
) -> None:
    """MERGE-3."""
    task = shop.add_task()
    directory = run_script(shop, task, "echo right > price.txt; touch build.log")
    save_work(shop, task)
    os.utime(directory / ".gitignore", (1, 1))
    run_git(shop.repo, "rm", "-q", "test.sh")
    shop.advance_branch({"docs/new": "1"})
    script = (
        "test -e build.log; test -e docs/new; test ! -e test.sh;"
        " test \"$(git status --porcelain)\" = ' M price.txt'"
    )
    assert run_attempt(shop, task, script).changed_files == ("price.txt",)
    assert (directory / ".gitignore").stat().st_mtime == 1, "builds stay incremental"


def test_users_git_excludes_and_line_ending_settings_apply_to_the_task(
    shop: RepositoryPeer, global_config: Path
) -> None:
    (global_config / "ignore").write_text(".env")
    (global_config / "config").write_text("[core]\nautocrlf = true\n")
    (shop.repo / ".git" / "info" / "exclude").write_text("scratch\n")
    script = (
        "touch .env scratch; printf 'a\\r\\n' > new; grep -q \"$(printf '\\r')\" price.txt;"
        " test \"$(git status --porcelain)\" = '?? new'"
    )
    task = shop.add_task()
    result = run_attempt(shop, task, script)
    assert result.changed_files == ("new",)
    assert run_git(shop.get_mirror(task), "cat-file", "-s", f"{result.commit}:new") == "2"


def test_dotfiles_that_the_sandbox_stubs_out_are_committed_only_if_already_tracked(
    shop: RepositoryPeer,
) -> None:
    shop.commit_files({".claude/notes": "1", ".zshrc": "1", ".gitignore": "!.profile\n"})
    script = (
        "touch .bashrc .gitmodules .mcp.json .claude/agents; mkdir .vscode; touch .vscode/x;"
        ' test -z "$(git status --porcelain)"; touch .profile;'
        " for name in .zshrc .claude/notes .claude/new; do echo 2 > $name; done"
    )
    changed_files = run_attempt(shop, shop.add_task(), script).changed_files
    assert changed_files == (".claude/new", ".claude/notes", ".zshrc")


def test_symlinks_are_committed_as_links_and_never_followed(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """TEAM-61: also when the clone is repaired, replaced and deleted."""
    outside = tmp_path / "outside"
    outside.mkdir()
    for name in ("key", "index.lock"):
        (outside / name).write_text("private key")
    outside.chmod(0o500)
    shop.commit_files({"docs/key": "public"})
    task = shop.add_task()
    links = ("docs", "price.txt", ".git", "../repo.git", "../repo.empty", "../repo.modules")
    script = "; ".join(f"rm -rf {name}; ln -s {outside} {name}" for name in links)
    result = run_attempt(shop, task, f"{script}; ln -s {outside}/key key")
    assert result.changed_files == ("docs", "docs/key", "key", "price.txt")
    run_script(shop, task, "test ! -L .git; test ! -L ../repo.git")
    run_attempt(shop, task, f"ln -s {outside} x.log; rm -rf .git; ln -s {outside} .git")
    shop.advance_branch({"more": "1", "x.log/planted": "1"})
    run_script(shop, task, f"test -e more; cd ..; rm -rf repo; ln -s {outside} repo")
    with pytest.raises(ChangeRefusedError):
        save_work(shop, task)
    run_attempt(shop, task, "test -e more")
    assert b"private key" not in read_objects(shop.get_mirror(task))
    shop.command(task, "cancel")
    shop.delete_finished_tasks()
    assert not shop.get_task_dir(task).exists()
    assert sorted(os.listdir(outside)) == ["index.lock", "key"]
    assert outside.stat().st_mode & 0o777 == 0o500


def test_directory_tree_is_deleted_even_if_unreadable_or_very_deeply_nested(tmp_path: Path) -> None:
    """TEAM-61."""
    (tmp_path / "tree" / "locked").mkdir(parents=True)
    os.mkfifo(tmp_path / "tree" / "locked" / "pipe")
    (tmp_path / "tree" / "locked").chmod(0)
    for _ in range(3_000):
        (tmp_path / "outer").mkdir()
        (tmp_path / "tree").rename(tmp_path / "outer" / "inner")
        (tmp_path / "outer").rename(tmp_path / "tree")
    delete_tree(str(tmp_path / "tree"))
    assert not (tmp_path / "tree").exists()


@pytest.mark.parametrize("name", ["new/.gitignore", ".gitattributes", "new/.git/HEAD", "price.txt"])
def test_named_pipe_is_refused_instead_of_blocking_the_worker(
    shop: RepositoryPeer, name: str
) -> None:
    """TEAM-61."""
    script = f"mkdir -p $(dirname {name}); rm -f {name}; mkfifo {name}"
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, shop.add_task(), script)


def test_committing_a_tasks_work_fails_if_it_is_too_slow_or_too_large(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-61."""
    task = shop.add_task()
    run_script(shop, task, "head -c 300000 /dev/urandom > large")
    with monkeypatch.context() as patch:
        patch.setattr("peer.coding.tasks.git.command.BOUNDED_TIMEOUT_S", 0.1)
        with pytest.raises(SomaError):
            save_work(shop, task, lambda *_: ["sh", "-c", "sleep 9999; true"])
    with monkeypatch.context() as patch:
        patch.setattr("peer.coding.code.git.snapshot.MAX_SNAPSHOT_BYTES", 100_000)
        with pytest.raises(ChangeRefusedError):
            save_work(shop, task)
    assert save_work(shop, task).changed_files == ("large",)


def test_sandbox_start_failure_is_not_reported_as_a_refused_change(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    run_script(shop, task, "touch new")
    with pytest.raises(SomaError) as failure:
        save_work(shop, task, lambda *_: ["false"])
    assert not isinstance(failure.value, ChangeRefusedError)


def test_task_work_can_be_committed_in_a_sandbox_that_exposes_only_declared_paths(
    shop: RepositoryPeer,
) -> None:
    """TEAM-61."""
    sandbox = ["bwrap", "--unshare-all", "--cap-drop", "ALL", "--dev", "/dev"]
    for path in ("/usr", "/bin", "/lib", "/lib64"):
        sandbox += ["--ro-bind-try", path, path]
    if not shutil.which("bwrap") or subprocess.run([*sandbox, "true"]).returncode:
        pytest.skip("bubblewrap is not available")
    writable_paths: list[str] = []

    def confine(readable: Sequence[str], writable: Sequence[str]) -> Sequence[str]:
        writable_paths.extend(writable)
        mounts = [("--ro-bind", path, path) for path in readable]
        mounts += [("--bind", path, path) for path in writable]
        return [*sandbox, *(argument for mount in mounts for argument in mount)]

    task = shop.add_task()
    directory = run_script(shop, task, "rm test.sh; echo right > price.txt; mkdir d; touch d/new")
    (directory / "d").chmod(0)
    with pytest.raises(ChangeRefusedError):
        save_work(shop, task, confine)
    (directory / "d").chmod(0o700)
    result = save_work(shop, task, confine)
    assert result.changed_files == ("d/new", "price.txt", "test.sh")
    assert writable_paths == [str(shop.get_task_dir(task) / "snapshot")] * 3


@pytest.mark.parametrize("is_refused", [False, True])
def test_interrupted_work_is_combined_with_newer_commits(
    shop: RepositoryPeer, is_refused: bool
) -> None:
    """Work that cannot be saved yet stays on its old base until the agent has corrected it."""
    task = shop.add_task()
    run_attempt(shop, task, "touch first")
    run_script(shop, task, "touch second" + "; git init -q nested" * is_refused)
    shop.advance_branch({"users": "1"})
    result = run_attempt(shop, task, "test -e second; test -e users || rm -r nested")
    assert result.changed_files == ("first", "second")
    parent = run_git(shop.get_mirror(task), "rev-parse", f"{result.commit}^")
    assert parent == run_git(shop.repo, "rev-parse", "main")


def test_integration_branch_is_not_moved_while_it_is_checked_out(shop: RepositoryPeer) -> None:
    """TEAM-60."""
    shop.add_task()
    shop.run_until_idle("touch first; echo ok")
    task = shop.add_task()
    run_git(shop.repo, "switch", "-q", "peer/core/main")
    before = run_git(shop.repo, "rev-parse", "HEAD")
    shop.run_until_idle("touch second; echo ok")
    assert shop.reload(task).state == "done"
    assert run_git(shop.repo, "rev-parse", "HEAD") == before
    assert run_git(shop.repo, "status", "--porcelain") == ""


def test_counting_uncommitted_files_leaves_the_users_index_alone(shop: RepositoryPeer) -> None:
    """TEAM-60."""
    os.utime(shop.repo / "price.txt", (1, 1))
    index = (shop.repo / ".git" / "index").read_bytes()
    assert not read_status(UserRepository(str(shop.repo)).git)
    assert (shop.repo / ".git" / "index").read_bytes() == index


@pytest.mark.parametrize("option", ["--depth=1", "--filter=blob:none"])
def test_shallow_or_partial_git_clone_serves_local_tasks_but_cannot_be_sent_to_peers(
    shop: RepositoryPeer, tmp_path: Path, option: str
) -> None:
    shop.commit_files({"price.txt": "newer\n"})
    run_git(shop.repo, "config", "uploadpack.allowFilter", "true")
    run_git(tmp_path, "clone", "-q", option, shop.repo.as_uri(), "incomplete")
    incomplete = tmp_path / "incomplete"
    task = shop.add_task(repo=str(incomplete))
    shop.run_until_idle("echo right > price.txt; echo ok")
    assert run_git(incomplete, "show", f"{shop.get_metadata(task)['branch']}:price.txt") == "right"
    with pytest.raises(UsageError):
        prepare_submission(shop.peer, str(incomplete), "scout@lab")
    if option == "--depth=1":
        run_git(incomplete, "fetch", "-q", "--unshallow")
        prepare_submission(shop.peer, str(incomplete), "scout@lab")


def test_task_work_is_committed_in_a_git_repository_with_sha256_objects(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    run_git(tmp_path, "init", "-q", "--object-format=sha256", "modern")
    run_git(tmp_path / "modern", "commit", "-qm", "start", "--allow-empty")
    task = shop.add_task(repo=str(tmp_path / "modern"))
    assert run_attempt(shop, task, "touch new .bashrc").changed_files == ("new",)


def test_doctor_fix_leaves_mirrors_and_clones_unchanged(shop: RepositoryPeer) -> None:
    directory = run_script(shop, shop.add_task(), "touch -t 200001010000 draft.1.new")
    report = shop.cli.run(["doctor", "--fix", "--as", "core"])
    assert shop.list_mirrors()[0].name not in report.stdout
    assert (directory / "draft.1.new").exists()
