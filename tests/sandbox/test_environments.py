"""The reuse of setup's files. Each setup writes a random stamp, by which a reuse is recognised."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.core.local_peer import open_peer
from peer.storage.paths import select_identity
from peer.tasks.workspace.checks import run_checks
from peer.tasks.workspace.environments import store
from peer.tasks.workspace.runner import CheckStoppedError
from peer.worker.methods import reload_settings
from soma_protocol.records import replace
from tests.sandbox.support import user_home
from tests.support.peer_cli import PeerCli
from tests.support.tasks.checks import CheckedRepository, write_config
from tests.support.tasks.git_repositories import run_git

pytestmark = pytest.mark.integration

STAMP = "od -An -N8 -tx8 /dev/urandom >stamp"
EDIT = {"src/one.txt": "new\n"}
ADD = {"src/two.txt": "new\n"}
HIDDEN_READ = "dd iflag=noatime status=none if=one.txt of=../out"


@pytest.fixture
def project(account: PeerCli, monkeypatch: pytest.MonkeyPatch) -> Iterator[CheckedRepository]:
    """Yield a repository with sources, and stubs of `npm` and `uv` that write the stamp."""
    tools = user_home(account) / "tools"
    tools.mkdir()
    for name, script in {"npm": STAMP, "uv": f"git status -s; {STAMP}"}.items():
        (tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (tools / name).chmod(0o755)
    for name in ("HOME", "PEER_WORK_SANDBOX"):
        monkeypatch.setenv(name, account.env[name])
    monkeypatch.setenv("PATH", f"{tools}{os.pathsep}{account.env['PATH']}")
    repository = CheckedRepository(account, user_home(account) / "my shop")
    (repository.path / "src").mkdir()
    (repository.path / "src/one.txt").write_text("old\n")
    (repository.path / "src/kept.txt").write_text("kept\n")
    yield repository
    repository.peer.home.close()


def read_output(project: CheckedRepository, files: dict[str, str] | None = None) -> list[str]:
    """Return the words that a passing check prints on the user's commit, or on a result."""
    result = project.check(project.add_result(files) if files else "")
    assert (result.status, result.is_flaky) == (0, False), project.log
    return result.output.split()


def list_environments(project: CheckedRepository) -> list[Path]:
    return list(Path(project.peer.folder or "").glob("repositories/*/environments*/*/"))


@pytest.mark.parametrize("has_inotify", [True, False])
def test_setup_runs_again_only_if_an_input_changes(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, has_inotify: bool
) -> None:
    """SETUP-11."""
    if not has_inotify:
        monkeypatch.setattr("peer.platform.file_access._open_inotify", Mock(side_effect=OSError))
    (project.path / "install.sh").write_text(f"cat price.txt; {STAMP}")
    project.submit(setup="sh install.sh && uv sync", check="cat stamp; echo planted >stamp")
    stamp = read_output(project)
    assert read_output(project, EDIT | ADD) == stamp, project.log
    project.log.clear()
    assert read_output(project, {"price.txt": "right"}) != stamp
    assert "price.txt" in project.log[0]


@pytest.mark.parametrize(
    ("script", "files"),
    [
        (
            "mkdir -p ~/.cache; x=~/.cache/x; [ -d $x ] || cp -r src $x; cat $x/* >out",
            EDIT,
        ),
        # pip finds the wheel of `NAME @ file://PATH` by that path alone.
        ("x=~/.cache/pip/wheels; mkdir -p $x; cp -n src/one.txt $x; cat $x/* >out", EDIT),
        ("ln src/one.txt out", EDIT),
        ('ln -s "$PWD/src/one.txt" out', EDIT),
        (f"cd src; {HIDDEN_READ}", EDIT),
        ("git archive HEAD src | tar xO >out", EDIT),
        ("echo more >>src/one.txt; ln -s src/one.txt out", EDIT),
        ("ls src | sed s/two.txt/new/ >out", ADD),
        ("touch out; if [ -f src/two.txt ]; then echo new >out; fi", ADD),
        ("name=ou; [ -f ${name}t ] || touch ${name}t", {"out": "new"}),
    ],
)
def test_check_sees_the_build_of_the_result(
    project: CheckedRepository, script: str, files: dict[str, str]
) -> None:
    """SETUP-11. The check always passes, so a repeat cannot hide a stale build."""
    (project.path / "install.sh").write_text(script)
    project.submit(setup="sh install.sh", check="cat out")
    assert "new" not in read_output(project)
    assert "new" in read_output(project, files)


@pytest.mark.parametrize("change", [Path.unlink, lambda path: path.chmod(0o755)])
def test_deletion_or_new_mode_of_a_listed_file_repeats_setup(
    project: CheckedRepository, change: Callable[[Path], None]
) -> None:
    project.submit(setup=f"ls -l src; {STAMP}", check="cat stamp")
    stamp = read_output(project)
    change(project.path / "src/one.txt")
    assert project.check(project.add_result({}, "src")).output.split() != stamp


@pytest.mark.parametrize("sandbox", ["on", "off"])
def test_dependencies_are_kept_when_the_build_is_repeated(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, sandbox: str
) -> None:
    if sandbox == "off":
        monkeypatch.setenv("PEER_WORK_SANDBOX", "off")
        reload_settings(project.peer)
    project.submit(setup="npm ci && cp -r src build", check="cat stamp build/one.txt")
    stamp, _ = read_output(project)
    assert project.check().sandbox == sandbox
    assert read_output(project, EDIT) == [stamp, "new"], project.log


def test_changes_to_tracked_files_and_gits_settings_are_restored(
    project: CheckedRepository,
) -> None:
    setup = (
        f"{STAMP}; echo set >price.txt; git config a.b c; mkdir -p .git/hooks; echo x >.git/hooks/x"
    )
    project.submit(setup=setup, check="cat stamp price.txt .git/hooks/x; git config a.b")
    assert read_output(project) == read_output(project, EDIT), project.log


@pytest.mark.parametrize(
    "effect", ["sleep 600 &", "env -i setsid sleep 600 &", "touch $TMPDIR/data", "rm price.txt"]
)
def test_setup_with_an_effect_that_no_copy_has_always_runs(
    project: CheckedRepository, effect: str
) -> None:
    project.submit(setup=f"{STAMP}; {effect}", check="cat stamp")
    assert read_output(project) != read_output(project, EDIT)


def test_environment_of_a_result_serves_only_its_descendants(project: CheckedRepository) -> None:
    """SETUP-8."""
    project.submit(setup=STAMP, check="cat stamp")
    commit = project.add_result(EDIT)
    stamp = project.check(commit).output.split()
    assert read_output(project, ADD) != stamp
    run_git(project.path, "checkout", "-q", commit)
    assert read_output(project, ADD) == stamp


@pytest.mark.parametrize("change", ["commit", "toolchain", "copy", "tag", "trust", "age", "damage"])
def test_environment_outlasts_a_commit_but_no_other_change(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """SETUP-11."""
    (project.path / ".env").write_text("first")
    project.submit(setup="npm ci", check="cat stamp", copy=[".env"])
    stamp = read_output(project)
    [saved] = list_environments(project)
    changes: dict[str, Callable[[], object]] = {
        "toolchain": (project.path.parent / "tools/npm").touch,
        "copy": lambda: (project.path / ".env").write_text("second"),
        "tag": lambda: run_git(project.path, "tag", "v2"),
        "age": lambda: monkeypatch.setattr(store, "MAX_AGE_MS", 0),
        "damage": (saved / "manifest.json").unlink,
    }
    if change in changes:
        changes[change]()
    (project.path / "price.txt").write_text("later")
    project.submit(setup="npm ci", check="cat stamp", copy=[".env"], by_agent=change == "trust")
    assert (read_output(project, EDIT) == stamp) == (change == "commit")


def test_failure_that_the_environment_causes_is_not_flaky(project: CheckedRepository) -> None:
    """SETUP-4. Saved files do not include a FIFO."""
    project.submit(setup="mkfifo pipe", check="test -p pipe")
    read_output(project)
    project.task = project.task._replace(state="merging")
    read_output(project, EDIT)
    assert not list_environments(project)


def test_check_that_fails_and_passes_in_one_environment_is_flaky(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """SETUP-4."""
    monkeypatch.setenv("PEER_WORK_SANDBOX", "off")
    reload_settings(project.peer)
    project.submit(setup="npm ci", check=f"grep old src/one.txt || ! mkdir {tmp_path}/failed")
    read_output(project)
    project.task = project.task._replace(state="merging")
    assert project.check(project.add_result(EDIT)).is_flaky
    assert list_environments(project)


def test_concurrent_runs_prepare_once_after_an_interrupted_one(project: CheckedRepository) -> None:
    project.submit(setup=f"echo started; sleep 3; {STAMP}", check="cat stamp")
    with pytest.raises(CheckStoppedError):
        project.check(should_stop=lambda: "started" in project.log)
    assert not list_environments(project)
    queue = project.queue

    def check(_: int) -> str:
        peer = open_peer(*select_identity(str(project.cli.home), "peers", "core", None))
        with closing(peer.home):
            return run_checks(peer, queue, queue.state.root).output

    with ThreadPoolExecutor() as pool:
        first, second = pool.map(check, range(2))
    assert first == second


def test_results_do_not_evict_the_submitters_environment(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "MAX_ENVIRONMENTS", 2)
    project.submit(setup=STAMP, check="cat stamp")
    stamp = read_output(project)
    for version in "12":
        assert read_output(project, {"uv.lock": version}) != stamp
    assert len(list_environments(project)) == 2
    assert read_output(project, EDIT) == stamp


def test_agent_its_second_attempt_and_the_hook_share_one_setup(account: PeerCli) -> None:
    """SETUP-3, SETUP-10."""
    repository = user_home(account) / "shop"
    repository.mkdir()
    (repository / "agent.sh").write_text("cat stamp >>seen; echo ok")
    write_config(repository, setup=STAMP, check="[ ! -f seen ] || [ $(wc -l <seen) = 2 ]")
    hook = repository / ".git/hooks/commit-msg"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text('#!/bin/sh\ncat stamp >>"$1"\n')
    hook.chmod(0o755)
    run_git(repository, "config", "user.name", "core")
    run_git(repository, "config", "user.email", "core@example.org")
    account("config", "set", "engines.stub", "sh agent.sh")
    account("do", "--wait", "--engine", "stub", "--repo", str(repository), "Work.")
    [task] = account("task", "list", "--all", "--json").json
    account("task", "accept", task["id"])
    account("task", "merge", task["id"])
    first, second = (repository / "seen").read_text().split()
    assert first == second
    assert first in run_git(repository, "log", "-1")
    assert not (repository / "stamp").exists()


@pytest.mark.parametrize("change", ["nothing", "sandbox", "timeout", "age"])
def test_baseline_is_repeated_unless_it_has_just_passed_in_the_same_way(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    project.submit(check=f"{STAMP}; cat stamp")
    queue = project.queue
    with monkeypatch.context() as patch:
        patch.setenv("PEER_WORK_SANDBOX", "off" if change == "sandbox" else "")
        reload_settings(project.peer)
        first = run_checks(project.peer, queue, queue.state.root)
    reload_settings(project.peer)
    if change == "timeout":  # `peer task init` tries settings that are not in the tree.
        config = replace(queue.state.config, timeout=7)
        queue = queue._replace(state=replace(queue.state, config=config))
    if change == "age":
        [path] = Path(project.peer.folder or "").glob("repositories/*/passes/*")
        os.utime(path, (0, 0))
    second = run_checks(project.peer, queue, queue.state.root)
    assert (second.status, second.output == first.output) == (0, change == "nothing")
