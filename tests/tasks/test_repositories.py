"""Agents that change a repository, and commands that judge what they made; with git as it is."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.cli.commands.task import fetch
from peer.cli.errors import run_cli
from peer.core.context import Context, open_peer
from peer.storage.paths import select_identity
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import queue, workspace
from peer.tasks.results import fetch_result
from peer.tasks.snapshot import run_unconfined
from peer.tasks.user_repository import UserRepository, count_uncommitted_files
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace
from tests.support import homes
from tests.support.peer_cli import make_network

_ME = ("-c", "user.name=Me", "-c", "user.email=me@example.org")


def git(folder: Path, *words: str) -> str:
    """What a person's git prints."""
    ran = subprocess.run(["git", *_ME, *words], cwd=folder, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip()


class Shop:
    """A peer with an agent that is a shell script, and a repository for it."""

    def __init__(self, base: Path) -> None:
        self.typed = make_network(base)
        self.repo = base / "my shop"
        self.repo.mkdir()
        git(self.repo, "init", "-q", "-b", "main")
        (self.repo / "price.txt").write_text("wrong\n")
        (self.repo / "test.sh").write_text("grep -q right price.txt\n")
        (self.repo / ".gitignore").write_text("*.log\n")
        git(self.repo, "add", ".")
        git(self.repo, "commit", "-qm", "begun")
        self.script = base / "agent.sh"
        self.prompts = base / "prompts"
        self.typed("config", "set", "engines.hand", f"sh {self.script}", "--as", "core")
        self.peer: Context = open_peer(
            *select_identity(str(self.typed.home), "peers", "core", None)
        )

    def add(self, **more: Any) -> Task:
        """A task for the agent."""
        options = TaskOptions(engine="hand", **{"repo": str(self.repo), **more})
        return queue.add_task(self.peer, "mend the price", options=options)

    def work(self, script: str) -> None:
        """Let a worker do what waits, with an agent that does this."""
        self.script.write_text(f'printf "%s\\0" "$1" >> {self.prompts}\n{script}\n')
        self.typed.run(["work", "--as", "core"])

    def told(self) -> list[str]:
        """What its agents were told."""
        return self.prompts.read_text().split("\0")[:-1]

    def now(self, task: Task) -> Task:
        return homes.get_task(self.peer, task.id)

    def made(self, task: Task) -> Any:
        return json.loads(self.now(task).metadata_json)

    def folder(self, task: Task) -> Path:
        return Path(queue.get_task_dir(self.peer, task.id))

    def file(self, task: Task, name: str) -> str:
        """A file as it is on the branch of a task."""
        return git(self.repo, "show", f"peer/{task.id[:8]}:{name}")

    def commit_files(self, files: dict[str, str]) -> None:
        """Write files to the user's repository and commit them on the current branch."""
        for name, text in files.items():
            (self.repo / name).parent.mkdir(parents=True, exist_ok=True)
            (self.repo / name).write_text(text)
        git(self.repo, "add", "--force", "--", *files)
        git(self.repo, "commit", "-qm", "add files")

    def list_mirrors(self) -> list[Path]:
        """Return the peer's mirrors."""
        return sorted(Path(self.peer.folder or "", queue.MIRRORS).glob("*.git"))

    def forget_finished_tasks(self) -> None:
        """Run the daily clean-up as if all finished tasks were old."""
        keep_nothing = replace(self.peer.settings.work, keep_days=0)
        self.peer.settings = replace(self.peer.settings, work=keep_nothing)
        queue.delete_old_tasks(self.peer)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    made = Shop(tmp_path)
    yield made
    made.peer.home.close()


def test_work_is_committed_to_a_branch_of_its_own(shop: Shop) -> None:
    (shop.repo / "price.txt").write_text("half done\n")
    before = git(shop.repo, "rev-parse", "HEAD"), git(shop.repo, "status", "--porcelain")
    task = shop.add()
    shop.work(
        "echo right > price.txt; git rm -q test.sh; mkdir new test.sh; echo x > 'new/ü\n.txt'"
        "; echo > test.sh/x; echo done"
    )
    assert (shop.now(task).state, shop.now(task).result) == ("done", "done")
    branch = f"peer/{task.id[:8]}"
    made = shop.made(task)
    assert (made["branch"], made["commit"]) == (branch, git(shop.repo, "rev-parse", branch))
    assert made["changed"] == ["new/ü\n.txt", "price.txt", "test.sh", "test.sh/x"]
    assert shop.file(task, "price.txt") == "right"
    said = git(shop.repo, "log", "--format=%an %s", f"main..{branch}")
    assert said == f"{shop.peer.address} mend the price"
    assert before == (
        git(shop.repo, "rev-parse", "HEAD"),
        git(shop.repo, "status", "--porcelain"),
    )


def test_the_agents_own_commits_are_replaced_by_one_commit_of_its_files(shop: Shop) -> None:
    """TEAM-61: it commits on two branches, then leaves a lock and an uncommitted file."""
    task = shop.add()
    shop.work(
        "set -e; echo 1 > price.txt; git commit -qam one; git switch -qc other; echo 2 > test.sh;"
        " git commit -qam two;"
        ' echo 3 > more; touch "$(git rev-parse --git-dir)/index.lock"; echo ok'
    )
    assert shop.now(task).state == "done"
    branch = f"peer/{task.id[:8]}"
    assert git(shop.repo, "log", "--format=%s", f"main..{branch}") == "mend the price"
    assert shop.made(task)["changed"] == ["more", "price.txt", "test.sh"]
    assert git(shop.repo, "branch", "--format=%(refname:short)").split() == ["main", branch]


def test_an_agent_that_lies_is_told_and_then_a_person_asked(shop: Shop) -> None:
    task = shop.add(check="sh test.sh || { printf 'the price\\0 is wrong\\n'; exit 3; }")
    shop.work("echo note >> notes; echo all tests pass")
    now = shop.now(task)
    made = shop.made(task)
    assert (now.state, now.failed_attempts, now.attempt) == ("review", 3, 3)
    assert now.result == "all tests pass"
    assert "ended with 3" in now.reason
    assert "the price is wrong" in shop.typed("task", "show", task.id, "--as", "core").stdout
    assert (made["check"]["status"], made["check"]["said"]) == (3, "the price is wrong")
    first, second, _ = shop.told()
    assert "not accepted" not in first
    assert "not accepted" in second
    assert "the price is wrong" not in second
    check_output = shop.folder(task) / "inputs/check-output.txt"
    assert str(check_output) in second
    assert check_output.read_text() == "the price is wrong"
    assert shop.file(task, "notes") == "note\nnote\nnote", "it went on in the same folder"
    queue.return_result(shop.peer, task.id, "write right into price.txt")
    shop.work("echo right > price.txt; echo done")
    assert shop.now(task).state == "done"
    assert "write right into price.txt" in shop.told()[3]
    tree = git(shop.repo, "rev-parse", f"peer/{task.id[:8]}^{{tree}}")
    check = {"status": 0, "said": "", "judges": [], "tree": tree, "sandbox": "off"}
    assert shop.made(task)["check"] == check


def test_what_a_check_accepts_is_what_was_committed(shop: Shop) -> None:
    """Files that git ignores do not help; that tests were changed is told."""
    task = shop.add(check="sh test.sh && test ! -e helps.log")
    shop.work("echo true > test.sh; touch helps.log; mkdir -p .github; echo > .github/ci; echo ok")
    assert shop.now(task).state == "done"
    assert shop.made(task)["check"]["judges"] == [".github/ci", "test.sh"]
    assert not list(shop.folder(task).glob("check*"))


def test_a_check_may_close_its_output_and_go_on(shop: Shop) -> None:
    task = shop.add(check="exec >/dev/null 2>&1; sleep 2; true", repo="")
    shop.work("echo ok")
    assert (shop.now(task).state, shop.now(task).failed_attempts) == ("done", 0)


def test_a_result_outlives_the_worker_that_dies_in_its_check(shop: Shop) -> None:
    mark = shop.repo.parent / "killed"
    task = shop.add(check=f"test -e {mark} || {{ touch {mark}; kill -9 $PPID; }}; sh test.sh")
    shop.work("echo right > price.txt; echo first")
    assert mark.exists()
    assert (shop.now(task).state, shop.now(task).result) == ("running", "first")
    shop.work("echo second")
    assert (shop.now(task).state, shop.now(task).result) == ("done", "first")
    assert len(shop.told()) == 1, "no agent is asked again"
    assert shop.made(task)["check"]["status"] == 0, "it does not count without one"


def test_what_was_uncommitted_when_all_died_is_still_there(shop: Shop) -> None:
    """Also where git was at work, and left a lock."""
    task = shop.add()
    shop.work(
        'echo half > price.txt; touch "$(git rev-parse --git-dir)/index.lock"; kill -9 $PPID'
        "; sleep 60"
    )
    assert shop.now(task).state == "running"
    shop.work("git add . && cat price.txt")
    assert (shop.now(task).state, shop.now(task).result) == ("done", "half")
    assert shop.file(task, "price.txt") == "half"


def test_forgetting_deletes_files_and_empty_branches_and_at_last_the_mirror(shop: Shop) -> None:
    idle = shop.add()
    shop.work("echo nothing to do")
    task = shop.add(review=True)
    shop.work("echo right > price.txt; touch .bashrc; echo ok")
    (mirror,) = shop.list_mirrors()
    shop.forget_finished_tasks()
    assert not shop.folder(idle).exists()
    branches = git(shop.repo, "branch", "--format=%(refname:short)").split()
    assert branches == ["main", f"peer/{task.id[:8]}"]
    refs = git(mirror, "for-each-ref", "--format=%(refname)").split()
    assert refs
    assert all(task.id[:8] in ref for ref in refs)
    queue.accept_result(shop.peer, task.id)
    shop.forget_finished_tasks()
    assert not shop.folder(task).exists()
    assert shop.list_mirrors() == []
    assert shop.file(task, "price.txt") == "right"


def test_forgetting_keeps_a_task_whose_work_was_never_committed(shop: Shop) -> None:
    task = shop.add()
    shop.work("echo half > price.txt; kill -9 $PPID")
    queue.cancel_task(shop.peer, task.id)
    shop.forget_finished_tasks()
    assert (shop.folder(task) / "repo" / "price.txt").read_text() == "half\n"
    shutil.rmtree(shop.folder(task) / "repo")
    shop.forget_finished_tasks()
    assert homes.count_tasks(shop.peer) == {}
    assert shop.list_mirrors() == []


@pytest.mark.parametrize("deleted", ["repo", "."])
def test_work_continues_from_the_branch_after_its_directory_is_deleted(
    shop: Shop, deleted: str
) -> None:
    task = shop.add(review=True)
    shop.work("echo >> lines; echo ok")
    shutil.rmtree(shop.folder(task) / deleted)
    queue.return_result(shop.peer, task.id, "once more")
    shop.work("echo >> lines; wc -l < lines")
    assert shop.now(task).result == "2"
    assert shop.made(task)["changed"] == ["lines"]


def test_people_add_to_a_branch_and_delete_it(shop: Shop) -> None:
    task = shop.add(review=True)
    branch = f"peer/{task.id[:8]}"
    shop.work("echo right > price.txt; echo ok")
    git(shop.repo, "switch", "-q", branch)
    (shop.repo / "price.txt").write_text("right, and in euros\n")
    git(shop.repo, "commit", "-qam", "euros")
    with pytest.raises(SomaError, match="is checked out in"):
        workspace.prepare_workspace(shop.peer, task, run_unconfined)
    git(shop.repo, "switch", "-q", "main")
    queue.return_result(shop.peer, task.id, "see what I made of it")
    shop.work("cat price.txt; git branch --show-current")
    assert shop.now(task).result == f"right, and in euros\n{branch}"
    queue.accept_result(shop.peer, task.id)
    git(shop.repo, "merge", "-q", branch)
    git(shop.repo, "branch", "-d", branch)


def test_a_worker_that_a_hook_of_git_started_works_where_it_should(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There git's environment names the repository of the hook."""
    other = shop.repo.parent / "other"
    git(shop.repo.parent, "init", "-q", "other")
    monkeypatch.setenv("GIT_DIR", str(other / ".git"))
    monkeypatch.setenv("GIT_INDEX_FILE", str(other / ".git" / "index"))
    task = shop.add()
    shop.work("echo right > price.txt; git rev-parse --show-toplevel")
    assert shop.now(task).result == str(shop.folder(task) / "repo")
    monkeypatch.undo()
    assert shop.file(task, "price.txt") == "right"


@pytest.mark.parametrize(
    ("make", "said"),
    [
        ("true", "not a directory"),
        ("mkdir x", "not a git repository"),
        ("git init -q x", "no commit yet"),
        (
            f"git init -q x && cd x && git {' '.join(_ME)} commit --allow-empty -qm 1"
            " && git branch peer",
            "has a branch `peer`",
        ),
    ],
)
def test_where_nothing_can_be_done_is_said_at_once(shop: Shop, make: str, said: str) -> None:
    outside = shop.repo.parent / "outside"
    outside.mkdir()
    subprocess.run(["sh", "-c", make], cwd=outside, check=True)
    with pytest.raises(UsageError, match=said):
        shop.add(repo=str(outside / "x"))
    assert homes.count_tasks(shop.peer) == {}


def test_without_git_a_task_is_refused(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(UsageError, match="git is not installed"):
        shop.add()


def test_a_person_fetches_branch_and_files(shop: Shop, capfd: pytest.CaptureFixture[str]) -> None:
    task = shop.add()
    base = shop.repo.parent
    shop.work("echo right > price.txt; echo ok")
    home = ("--home", str(shop.typed.home), "--as", "core")
    assert run_cli(fetch, [task.id[:8], *home]) == 0
    take = capfd.readouterr().out.splitlines()[-1]
    subprocess.run(
        ["sh", "-ec", f'git() {{ command git {" ".join(_ME)} "$@"; }}; {take}'],
        check=True,
        capture_output=True,
    )
    assert (shop.repo / "price.txt").read_text() == "right\n", "the command that it says"
    # To another clone, with a file that was handed in.
    git(base, "clone", "-q", str(shop.repo), "clone")
    result = shop.folder(task) / "result"
    result.mkdir()
    (result / "report").write_text("all is well")
    homes.set_result_metadata(shop.peer, '{"files":["report"]}')
    words = [task.id[:8], "--into", str(base / "clone"), "--branch", "mended", *home]
    assert run_cli(fetch, [*words, "--json"]) == 0
    assert json.loads(capfd.readouterr().out)["files"] == [str(base / "clone" / "report")]
    assert git(base / "clone", "show", "mended:price.txt") == "right"
    assert (base / "clone" / "report").read_text() == "all is well"
    (base / "clone" / "report").write_text("mine")
    assert run_cli(fetch, words) == 2
    assert "is there already" in capfd.readouterr().err
    assert (base / "clone" / "report").read_text() == "mine"


def _trap(folder: Path, name: str) -> str:
    """A program that says that it ran."""
    path = folder / name
    path.write_text(f"#!/bin/sh\necho {name} >> {folder}/sprung\ntest $# -gt 0 || cat\n")
    path.chmod(0o755)
    return str(path)


def _set_traps(repo: Path, traps: Path, name: str) -> None:
    """Everything in a repository that can name a program for git to run does so."""
    attributes = f"*.txt filter={name} diff={name}\n*.md filter=a=b\n"
    (repo / ".gitattributes").write_text(attributes)
    where = Path(git(repo, "rev-parse", "--path-format=absolute", "--git-common-dir"))
    (where / "info").mkdir(exist_ok=True)
    (where / "info" / "attributes").write_text(attributes)
    for hook in (
        "post-checkout",
        "reference-transaction",
        "post-index-change",
        "pre-commit",
        "post-commit",
    ):
        _trap(traps, f"{name}-{hook}")
        (where / "hooks").mkdir(exist_ok=True)
        (where / "hooks" / hook).symlink_to(traps / f"{name}-{hook}")
    included = where / "more"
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
        trap = _trap(traps, f"{name}-{key.replace('=', '-')}")
        subprocess.run(["git", "config", "-f", where / file, key, trap], check=True)
    for key, value in (
        (f"filter.{name}.required", "true"),
        ("commit.gpgSign", "true"),
        ("include.path", included),
        ("hook.mine.event", "reference-transaction"),
        ("diff.ignoreSubmodules", "none"),
    ):
        subprocess.run(["git", "config", "-f", where / "config", key, value], check=True)


def test_no_program_of_a_repository_runs(shop: Shop, tmp_path: Path) -> None:
    """TEAM-61: neither those of the user's repository, the agent's clone nor a nested one."""
    traps = tmp_path / "traps"
    sprung = traps / "sprung"
    traps.mkdir()
    shop.commit_files({"read.md": "1"})
    _set_traps(shop.repo, traps, "outer")
    inner = tmp_path / "inner"
    git(tmp_path, "init", "-q", "inner")
    (inner / "a.txt").write_text("1")
    git(inner, "add", ".")
    git(inner, "commit", "-qm", "inner")
    _set_traps(inner, traps, "inner")
    task = shop.add(check="true")
    # The first attempt is refused for its nested repository, and the second one removes that.
    shop.work(
        f"if test -e inner; then rm -rf inner; else cp -a {inner} inner; touch inner/a.txt; fi"
        f"; cp -a {inner}/.git/config {inner}/.git/hooks ../repo.git"
        f"; echo true > test.sh; echo 'gitdir: {inner}/.git' > .git; echo ok"
    )
    assert (shop.now(task).state, shop.now(task).failed_attempts) == ("done", 1), shop.now(
        task
    ).reason
    subprocess.run(["git", "clone", "-q", shop.repo, tmp_path / "clone"], check=True)
    fetch_result(shop.peer, task.id, str(tmp_path / "clone"), None)
    count_uncommitted_files(str(shop.repo))
    shop.forget_finished_tasks()
    assert not shop.folder(task).exists()
    assert not sprung.exists(), sprung.read_text()
    assert shop.file(task, "test.sh") == "true"
    for repo in (shop.repo, inner):
        _spring(repo)
    left = {path.name for path in traps.iterdir()} - {"sprung", *sprung.read_text().split()}
    assert {name for name in left if "hook.mine" not in name} == set(), "only git 2.54 has those"


def test_what_a_repository_lacks_is_not_fetched_by_a_program_that_it_names(
    shop: Shop, tmp_path: Path
) -> None:
    """A partial clone says from where, and by what; so do objects that lie elsewhere."""
    whole = tmp_path / "whole"
    part = tmp_path / "part"
    whole.mkdir()
    git(whole, "init", "-q", "-b", "main")
    (whole / "a").write_text("1")
    git(whole, "add", ".")
    git(whole, "commit", "-qm", "begun")
    git(tmp_path, "clone", "-q", "--shared", "whole", "part")
    git(part, "branch", "peer/abcdefgh")
    trap = _trap(tmp_path, "trap")
    git(part, "config", "core.alternateRefsCommand", trap)
    repository = UserRepository(str(part))
    repository.copy_branch(repository.git_directory, "peer/abcdefgh", "mended")
    assert git(part, "rev-parse", "mended") == repository.head
    assert not (tmp_path / "sprung").exists()
    for name, value in (
        ("core.repositoryformatversion", "1"),
        ("extensions.partialClone", "origin"),
        ("remote.origin.promisor", "true"),
        ("remote.origin.uploadpack", trap),
    ):
        git(part, "config", name, value)
    blob = git(whole, "rev-parse", "HEAD:a")
    (whole / ".git" / "objects" / blob[:2] / blob[2:]).unlink()
    with pytest.raises(SomaError):
        workspace.prepare_workspace(shop.peer, shop.add(repo=str(part)), run_unconfined)
    assert not (tmp_path / "sprung").exists()


def _spring(repo: Path) -> None:
    """What a person types runs every trap: that none ran before would prove nothing else."""
    for name in ("a.txt", "a.md"):
        (repo / name).write_text("new")
    for words in (
        ["add", "-A"],
        ["commit", "-qm", "signed"],
        ["commit", "-qm", "all", "--no-gpg-sign"],
        ["diff", "HEAD~1"],
        ["diff", "--no-ext-diff", "HEAD~1"],
        ["checkout", "-q", "HEAD~1"],
        ["checkout", "-q", "-"],
        ["fetch", "ssh://127.0.0.1/x"],
    ):
        subprocess.run(["git", *_ME, *words], cwd=repo, capture_output=True)
