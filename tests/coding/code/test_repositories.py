"""Agents change a real git repository, and check commands verify their work."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from peer.coding.code.commands.merge import fetch as fetch_command
from peer.coding.code.merging.results import fetch_result
from peer.coding.tasks.git.user_repository import UserRepository, read_status
from peer.coding.tasks.storage.rows import ResultMetadata
from peer.interfaces.cli.errors import run_cli
from soma_protocol.errors import SomaError, UsageError
from tests.support.homes import tasks as homes
from tests.support.repositories import FINISH, GIT_IDENTITY, run_git
from tests.support.tasks.git_repositories import RepositoryPeer, run_script, shop

pytestmark = pytest.mark.integration

__all__ = ["shop"]


def test_agents_own_commits_are_replaced_by_one_commit_of_its_files(
    shop: RepositoryPeer,
) -> None:
    """TEAM-61: it commits on two branches, then leaves a lock and an uncommitted file."""
    task = shop.add_task()
    shop.run_until_idle(
        "set -e; echo 1 > price.txt; git commit -qam one; git switch -qc other; echo 2 > test.sh;"
        " git commit -qam two;"
        ' echo 3 > more; touch "$(git rev-parse --git-dir)/index.lock"; echo ok'
    )
    assert shop.reload(task).state == "done"
    branch = "peer/core/main"
    assert run_git(shop.repo, "log", "--format=%s", f"main..{branch}") == task.text
    assert shop.get_metadata(task)["changed"] == ["more", "price.txt", "test.sh"]
    assert run_git(shop.repo, "branch", "--format=%(refname:short)").split() == ["main", branch]


def test_work_that_fails_verification_returns_to_agent_and_fails_after_last_attempt(
    shop: RepositoryPeer,
) -> None:
    """MERGE-3."""
    task = shop.add_task(check="sh test.sh || { printf 'the price\\0 is wrong\\n'; exit 3; }")
    shop.run_until_idle("echo note >> notes; echo all tests pass")
    current = shop.reload(task)
    metadata = shop.get_metadata(task)
    assert (current.state, shop.list_outcomes(task)) == ("failed", ["check_failed"] * 3)
    assert current.result == "all tests pass"
    assert "exit code 3" in current.reason
    assert "the price is wrong" in shop.cli("task", "show", task.id, "--as", "core").stdout
    assert (metadata["check"]["status"], metadata["check"]["output"]) == (3, "the price is wrong")
    first, second, _ = shop.list_prompts()
    assert "not accepted" not in first
    assert "not accepted" in second
    assert "the price is wrong" not in second
    check_output = shop.get_task_dir(task) / "inputs/check-output.txt"
    assert str(check_output) in second
    assert check_output.read_text() == "the price is wrong"
    assert run_git(shop.repo, "branch", "--format=%(refname:short)") == "main"
    shop.command(task, "retry")
    shop.run_until_idle("echo right > price.txt; echo done")
    assert shop.reload(task).state == "done"
    assert shop.read_branch_file(task, "notes") == "note\nnote\nnote", "no attempt's work is lost"
    tree = run_git(shop.repo, "rev-parse", "peer/core/main^{tree}")
    check = {"status": 0, "output": "", "check_inputs": [], "tree": tree, "sandbox": "off"}
    assert shop.get_metadata(task)["check"].items() >= check.items()


def test_task_verification_command_sees_only_the_committed_files(shop: RepositoryPeer) -> None:
    """Ignored files are absent, and changes to tests are reported."""
    task = shop.add_task(check="sh test.sh && test ! -e helps.log")
    shop.run_until_idle(
        "echo true > test.sh; touch helps.log; mkdir -p .github; echo > .github/ci; echo ok"
    )
    assert shop.reload(task).state == "done"
    assert shop.get_metadata(task)["check"]["check_inputs"] == ["test.sh"]


def test_task_verification_command_that_closes_its_output_runs_to_completion(
    shop: RepositoryPeer,
) -> None:
    task = shop.add_task(check="exec >/dev/null 2>&1; sleep 2; true", repo="")
    shop.run_until_idle("echo ok")
    assert (shop.reload(task).state, shop.reload(task).failed_attempts) == ("done", 0)


def test_task_result_survives_worker_crash_during_its_verification_command(
    shop: RepositoryPeer,
) -> None:
    marker = shop.repo.parent / "killed"
    pid = shop.repo.parent / "pid"
    task = shop.add_task(
        check=f"sh test.sh && {{ test -e {marker} || {{ touch {marker}; kill -9 $(cat {pid}); }} }}"
    )
    shop.run_worker(f"echo $PPID > {pid}; echo right > price.txt; echo first")
    assert marker.exists()
    assert (shop.reload(task).state, shop.reload(task).result) == ("merging", "first")
    shop.run_worker("echo second")
    assert (shop.reload(task).state, shop.reload(task).result) == ("done", "first")
    assert len(shop.list_prompts()) == 1, "the agent does not run again"
    assert shop.get_metadata(task)["check"]["status"] == 0, "the check is repeated"


def test_uncommitted_work_survives_a_worker_crash(shop: RepositoryPeer) -> None:
    """A stale git lock file does not block the next attempt."""
    task = shop.add_task()
    shop.run_worker(
        'echo half > price.txt; touch "$(git rev-parse --git-dir)/index.lock"; kill -9 $PPID'
        "; sleep 60"
    )
    assert shop.reload(task).state == "running"
    shop.run_worker("git add . && cat price.txt")
    assert (shop.reload(task).state, shop.reload(task).result) == ("done", "half")
    assert shop.read_branch_file(task, "price.txt") == "half"


def test_retention_keeps_unmerged_work_and_finally_deletes_the_git_mirror(
    shop: RepositoryPeer,
) -> None:
    """MERGE-9."""
    idle = shop.add_task()
    shop.run_until_idle(FINISH)
    failed = shop.add_task(check="false")
    shop.run_until_idle("touch attempt; echo ok")
    task = shop.add_task()
    shop.run_until_idle("echo right > price.txt; touch .bashrc build.log; echo ok")
    shop.delete_finished_tasks()
    assert not shop.get_task_dir(idle).exists()
    assert homes.count_tasks(shop.peer) == {"done": 1, "failed": 1}
    run_git(shop.repo, "merge", "-q", "peer/core/main")
    shop.command(task, "merged")
    shop.run_merge_queues()
    assert not list(shop.get_task_dir(task).glob("repo*"))
    assert run_git(shop.repo, "branch", "--format=%(refname:short)") == "main"
    assert (
        run_git(shop.get_mirror(failed), "show", f"{shop.reload(failed).code.saved}:attempt") == ""
    )
    shop.command(failed, "cancel")
    assert shop.list_mirrors(), "the next submission builds on it"
    shop.delete_finished_tasks()
    assert not shop.get_task_dir(task).exists()
    assert shop.list_mirrors() == []
    assert (shop.repo / "price.txt").read_text() == "right\n"


def test_retention_keeps_a_task_whose_work_was_never_committed(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    run_script(shop, task, "echo half > price.txt")
    shop.command(task, "cancel")
    shop.delete_finished_tasks()
    assert (shop.get_task_dir(task) / "repo" / "price.txt").read_text() == "half\n"
    shutil.rmtree(shop.get_task_dir(task) / "repo")
    shop.delete_finished_tasks()
    assert homes.count_tasks(shop.peer) == {}
    assert shop.list_mirrors() == []


def test_work_continues_from_the_mirror_after_its_directory_is_deleted(
    shop: RepositoryPeer,
) -> None:
    task = shop.add_task(review=True)
    shop.run_until_idle("echo >> lines; echo ok")
    for deleted in shop.try_each(["repo", "."]):
        shutil.rmtree(shop.get_task_dir(task) / deleted)
        shop.command(task, "reject", "once more")
        shop.run_until_idle("echo >> lines; wc -l < lines")
        assert shop.reload(task).result == "2"
        assert shop.get_metadata(task)["changed"] == ["lines"]


def test_worker_started_by_a_git_hook_ignores_inherited_git_variables(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:

    other = shop.repo.parent / "other"
    run_git(shop.repo.parent, "init", "-q", "other")
    monkeypatch.setenv("GIT_DIR", str(other / ".git"))
    monkeypatch.setenv("GIT_INDEX_FILE", str(other / ".git" / "index"))
    task = shop.add_task()
    shop.run_worker("echo right > price.txt; git rev-parse --show-toplevel")
    assert shop.reload(task).result == str(shop.get_task_dir(task) / "repo")
    monkeypatch.undo()
    assert shop.read_branch_file(task, "price.txt") == "right"


@pytest.mark.parametrize(
    ("setup", "message"),
    [
        ("true", "not a directory"),
        ("mkdir x", "not a git repository"),
        ("git init -q x", "no commit yet"),
        (
            f"git init -q x && cd x && git {' '.join(GIT_IDENTITY)} commit --allow-empty -qm 1"
            " && git branch peer",
            "has a branch `peer`",
        ),
    ],
)
def test_unusable_repository_is_rejected_when_the_task_is_added(
    shop: RepositoryPeer, setup: str, message: str
) -> None:
    outside = shop.repo.parent / "outside"
    outside.mkdir()
    subprocess.run(["sh", "-c", setup], cwd=outside, check=True)
    with pytest.raises(UsageError, match=message):
        shop.add_task(repo=str(outside / "x"))
    assert homes.count_tasks(shop.peer) == {}


def test_repository_task_is_refused_if_git_is_not_installed(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(UsageError, match=r"\bgit\b"):
        shop.add_task()


def test_task_fetch_copies_result_branch_and_files_without_overwriting(
    shop: RepositoryPeer, capfd: pytest.CaptureFixture[str]
) -> None:
    task = shop.add_task()
    base = shop.repo.parent
    shop.run_until_idle("echo right > price.txt; echo ok")
    home = ("--home", str(shop.cli.home), "--as", "core")
    assert run_cli(fetch_command, [task.id[:8], *home]) == 0
    merge_command = capfd.readouterr().out.splitlines()[-1]
    subprocess.run(
        ["sh", "-ec", f'git() {{ command git {" ".join(GIT_IDENTITY)} "$@"; }}; {merge_command}'],
        check=True,
        capture_output=True,
    )
    assert (shop.repo / "price.txt").read_text() == "right\n", "the suggested command works"
    # Fetch into another clone, with a result file.
    run_git(base, "clone", "-q", str(shop.repo), "clone")
    result = shop.get_task_dir(task) / "result"
    result.mkdir()
    (result / "report").write_text("all is well")
    homes.set_result_metadata(shop.peer, ResultMetadata(files=("report",)))
    argv = [task.id[:8], "--into", str(base / "clone"), "--branch", "fixed", *home]
    assert run_cli(fetch_command, [*argv, "--json"]) == 0
    assert json.loads(capfd.readouterr().out)["files"] == [str(base / "clone" / "report")]
    assert run_git(base / "clone", "show", "fixed:price.txt") == "right"
    assert (base / "clone" / "report").read_text() == "all is well"
    (base / "clone" / "report").write_text("mine")
    assert run_cli(fetch_command, argv) == 2
    assert str(base / "clone" / "report") in capfd.readouterr().err
    assert (base / "clone" / "report").read_text() == "mine"


def _write_trap(folder: Path, name: str) -> str:
    """Write a program that records that it ran, and return its path."""
    path = folder / name
    path.write_text(f"#!/bin/sh\necho {name} >> {folder}/sprung\ntest $# -gt 0 || cat\n")
    path.chmod(0o755)
    return str(path)


def _set_traps(repo: Path, traps: Path, name: str) -> None:
    """Point every git hook and setting that can name a program at a trap."""
    attributes = f"*.txt filter={name} diff={name}\n*.md filter=a=b\n"
    (repo / ".gitattributes").write_text(attributes)
    git_directory = Path(run_git(repo, "rev-parse", "--path-format=absolute", "--git-common-dir"))
    (git_directory / "info").mkdir(exist_ok=True)
    (git_directory / "info" / "attributes").write_text(attributes)
    for hook in (
        "post-checkout",
        "reference-transaction",
        "post-index-change",
        "pre-commit",
        "post-commit",
    ):
        _write_trap(traps, f"{name}-{hook}")
        (git_directory / "hooks").mkdir(exist_ok=True)
        (git_directory / "hooks" / hook).symlink_to(traps / f"{name}-{hook}")
    included = git_directory / "more"
    for file, key in (
        ("config", "core.fsmonitor"),
        ("config", f"filter.{name}.clean"),
        ("config", f"filter.{name}.smudge"),
        ("more", "filter.a=b.clean"),
        ("more", "filter.a=b.smudge"),
        ("config", "diff.external"),
        ("config", f"diff.{name}.textconv"),
        ("config", "gpg.program"),
        ("config", "core.sshCommand"),
        ("config", "hook.mine.command"),
    ):
        trap = _write_trap(traps, f"{name}-{key.replace('=', '-')}")
        subprocess.run(["git", "config", "-f", git_directory / file, key, trap], check=True)
    for key, value in (
        (f"filter.{name}.required", "true"),
        ("commit.gpgSign", "true"),
        ("include.path", included),
        ("hook.mine.event", "reference-transaction"),
        ("diff.ignoreSubmodules", "none"),
    ):
        subprocess.run(["git", "config", "-f", git_directory / "config", key, value], check=True)


def test_programs_configured_in_a_repository_never_run(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """TEAM-61: for the user's repository, the agent's clone and a nested repository."""
    traps = tmp_path / "traps"
    trap_log = traps / "sprung"
    traps.mkdir()
    shop.commit_files({"read.md": "1"})
    _set_traps(shop.repo, traps, "outer")
    inner = tmp_path / "inner"
    run_git(tmp_path, "init", "-q", "inner")
    (inner / "a.txt").write_text("1")
    run_git(inner, "add", ".")
    run_git(inner, "commit", "-qm", "inner")
    _set_traps(inner, traps, "inner")
    task = shop.add_task(check="true")
    # The first attempt is refused for its nested repository, and the second one removes that.
    shop.run_until_idle(
        f"if test -e inner; then rm -rf inner; else cp -a {inner} inner; touch inner/a.txt; fi"
        f"; cp -a {inner}/.git/config {inner}/.git/hooks .git"
        f"; echo true > test.sh; test -e inner ||"
        f" {{ rm -rf .git; echo 'gitdir: {inner}/.git' > .git; }}; echo ok"
    )
    assert (shop.reload(task).state, len(shop.list_prompts())) == ("done", 2)
    subprocess.run(["git", "clone", "-q", shop.repo, tmp_path / "clone"], check=True)
    fetch_result(shop.peer, task.id, str(tmp_path / "clone"), None)
    read_status(UserRepository(str(shop.repo)).git)
    assert shop.read_branch_file(task, "test.sh") == "true"
    # The follow-up moves the clone past another task's commit.
    shop.add_task()
    shop.run_until_idle("touch other; echo ok")
    shop.command(task, "reject", "once more")
    shop.run_until_idle("touch follow-up; ls other")
    assert shop.reload(task).result == "other"
    shop.command(task, "cancel")
    shop.delete_finished_tasks()
    assert not shop.get_task_dir(task).exists()
    assert not trap_log.exists(), trap_log.read_text()
    for repo in (shop.repo, inner):
        _trigger_traps(repo)
    untriggered = {path.name for path in traps.iterdir()} - {
        "sprung",
        *trap_log.read_text().split(),
    }
    assert {name for name in untriggered if "hook.mine" not in name} == set(), (
        "only git 2.54 has those"
    )


def test_missing_objects_are_not_fetched_with_repository_configured_programs(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """Partial clones and alternates can both name such a program."""
    origin = tmp_path / "whole"
    clone = tmp_path / "part"
    origin.mkdir()
    run_git(origin, "init", "-q", "-b", "main")
    (origin / "a").write_text("1")
    run_git(origin, "add", ".")
    run_git(origin, "commit", "-qm", "start")
    run_git(tmp_path, "clone", "-q", "--shared", "whole", "part")
    trap = _write_trap(tmp_path, "trap")
    run_git(clone, "config", "core.alternateRefsCommand", trap)
    repository = UserRepository(str(clone))
    repository.create_branch(str(origin), repository.head, "fixed", may_advance=False)
    assert run_git(clone, "rev-parse", "fixed") == repository.head
    assert not (tmp_path / "sprung").exists()
    for name, value in (
        ("core.repositoryformatversion", "1"),
        ("extensions.partialClone", "origin"),
        ("remote.origin.promisor", "true"),
        ("remote.origin.uploadpack", trap),
    ):
        run_git(clone, "config", name, value)
    blob = run_git(origin, "rev-parse", "HEAD:a")
    (origin / ".git" / "objects" / blob[:2] / blob[2:]).unlink()
    with pytest.raises(SomaError):
        shop.add_task(repo=str(clone))
    assert not (tmp_path / "sprung").exists()


def _trigger_traps(repo: Path) -> None:
    """Run ordinary git commands that trigger every trap, to prove that the traps work."""
    for name in ("a.txt", "a.md"):
        (repo / name).write_text("new")
    for arguments in (
        ["add", "-A"],
        ["commit", "-qm", "signed"],
        ["commit", "-qm", "all", "--no-gpg-sign"],
        ["diff", "HEAD~1"],
        ["diff", "--no-ext-diff", "HEAD~1"],
        ["checkout", "-q", "HEAD~1"],
        ["checkout", "-q", "-"],
        ["fetch", "ssh://127.0.0.1/x"],
    ):
        subprocess.run(["git", *GIT_IDENTITY, *arguments], cwd=repo, capture_output=True)
