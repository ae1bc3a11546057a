"""Hostile results can neither escape from the git layer nor damage the user's repository."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from peer.coding.code.merging.results import fetch_result
from peer.coding.tasks.git.command import Git, GitCrashError
from peer.coding.tasks.repository.repositories import open_mirror
from soma_protocol.errors import UsageError
from tests.support.homes import tasks as homes
from tests.support.repositories import global_config, run_git
from tests.support.tasks.git_repositories import (
    RepositoryPeer,
    list_accepted_scripts,
    run_attempt,
    run_script,
    save_work,
    shop,
)

pytestmark = pytest.mark.integration

__all__ = ["global_config", "shop"]


def test_task_commit_process_starts_outside_the_workspace_without_workers_environment(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-61."""
    task = shop.add_task()
    directory = run_script(shop, task, "touch new")
    monkeypatch.setenv("LD_LIBRARY_PATH", ":/missing")
    log = tmp_path / "log"
    prefix = ["sh", "-c", '{ pwd -P; env; } > "$0"; exec "$@"', str(log)]
    assert save_work(shop, task, lambda *_: prefix).changed_files == ("new",)
    start_directory, _, environment = log.read_text().partition("\n")
    assert not Path(start_directory).is_relative_to(directory.resolve())
    assert "LD_LIBRARY_PATH" not in environment


def test_ambiguous_gitattributes_file_is_refused(shop: RepositoryPeer) -> None:
    """REPO-1."""
    scripts = [
        r"printf '#\000\n*.secret -filter\n' >> .gitattributes",
        r"printf '\357\273\277*.secret -filter\n' > keys/.gitattributes",
        "ln -s ../price.txt keys/.gitattributes",
        "mkdir keys/.gitattributes; touch keys/.gitattributes/file",
        "echo '*.secret -filter' > keys/.GitAttributes",
    ]
    shop.commit_files({".gitattributes": "*.secret filter=crypt\n", "keys/old.secret": "cipher"})
    assert list_accepted_scripts(shop, scripts) == []


def test_git_query_that_hangs_raises_instead_of_returning_empty(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.mkfifo(tmp_path / "pipe")
    monkeypatch.setattr("peer.coding.tasks.git.command.COMMAND_TIMEOUT_S", 0.1)
    with pytest.raises(UsageError):
        Git.isolated(str(shop.repo)).query("hash-object", str(tmp_path / "pipe"))


def test_task_result_that_would_overwrite_a_git_ignored_file_is_refused(
    shop: RepositoryPeer,
) -> None:
    scripts = ["touch my.log", "mkdir my.log; touch my.log/file", "touch logs"]
    (shop.repo / "logs").mkdir()
    for name in ("my.log", "logs/old.log"):
        (shop.repo / name).write_text("precious")
    assert list_accepted_scripts(shop, [f"rm .gitignore; {script}" for script in scripts]) == []
    result = run_attempt(shop, shop.add_task(), "rm .gitignore; mkdir logs; touch logs/new.log")
    assert result.changed_files == (".gitignore", "logs/new.log")


@pytest.mark.parametrize("kind", ["branch", "tag"])
def test_fetching_a_task_result_refuses_to_overwrite_an_existing_branch_or_tag(
    shop: RepositoryPeer, kind: str
) -> None:
    run_git(shop.repo, kind, "release")
    task = shop.add_task()
    result = run_attempt(shop, task, "touch new")
    with pytest.raises(UsageError):
        fetch_result(shop.peer, task.id, None, "release")
    assert run_git(shop.repo, "rev-parse", "release") == run_git(shop.repo, "rev-parse", "main")
    for _ in range(2):
        fetch_result(shop.peer, task.id, None, "unused")
    assert run_git(shop.repo, "rev-parse", "unused") == result.commit


def test_task_result_lists_the_tool_config_files_left_out_of_its_commit(
    shop: RepositoryPeer,
) -> None:
    task = shop.add_task()
    shop.run_until_idle(
        "mkdir .vscode; echo 1 | tee .vscode/launch.json .mcp.json build.log; touch .bashrc new"
    )
    assert shop.get_metadata(task)["changed"] == ["new"]
    assert shop.get_metadata(task)["omitted"] == ".mcp.json, .vscode/launch.json, build.log"


def test_workers_global_gitignore_does_not_apply_to_another_peers_task(
    shop: RepositoryPeer, global_config: Path
) -> None:
    (global_config / "ignore").write_text("notes\n")
    task = shop.add_task()
    queue = shop.get_queue(task)._replace(submitter="scout@lab", coordinator="scout@lab", path="")
    mirror = open_mirror(shop.peer, queue)
    mirror.create("sha1")
    mirror.git.fetch(str(shop.repo), queue.state.root)
    assert queue.state.clone
    mirror.git.fetch(open_mirror(shop.peer, shop.get_queue(task)).path, queue.state.clone)
    homes.put_merge_queue(shop.peer, queue)
    assert run_attempt(shop, task, "touch notes build.log").changed_files == ("notes",)


@pytest.mark.posix
@pytest.mark.parametrize(
    "script",
    ["kill -9 $PPID", "echo error: earlier >&2; kill -9 $PPID", "exit 15"],
    ids=["signal", "signal after an error", "windows status"],
)
def test_killed_git_is_not_mistaken_for_an_empty_answer(shop: RepositoryPeer, script: str) -> None:
    git = Git.isolated(str(shop.repo))
    assert git.resolve_commit("refs/heads/missing") == ""
    assert git.query("cat-file", "blob", "HEAD:missing") == ""
    with pytest.raises(GitCrashError):
        git.query("-c", f"alias.crash=!{script}", "crash")


def test_git_accepts_long_windows_paths_whatever_the_repository_sets(shop: RepositoryPeer) -> None:
    run_git(shop.repo, "config", "core.longpaths", "false")
    for open_git in (Git.isolated, Git.with_user_config):
        assert open_git(str(shop.repo)).run("config", "core.longpaths") == "true"
