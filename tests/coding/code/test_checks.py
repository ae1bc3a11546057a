"""Setup and checks on a commit. The sandbox's tests cover their confinement."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.bus.mail.attachments import MAX_FILE_BYTES
from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.code.workspace import runner
from peer.coding.code.workspace.check_slots import clean_up_checks
from peer.coding.code.workspace.runner import CheckBlockedError, CheckStoppedError
from peer.coding.tasks.archives import pack_archive
from peer.coding.tasks.repository.copies import (
    MAX_COPIED_BYTES,
    MAX_COPIED_FILES,
    load_copies,
    store_received_copies,
)
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner, reload_settings
from peer.home.config.settings_editor import update_settings
from peer.platform.processes import is_process_running
from soma_protocol.errors import UsageError
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.tasks.checks import CheckedRepository
from tests.support.tasks.submit import add_task

pytestmark = pytest.mark.integration

RUN_BASELINE = """
import sys
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.coding.code.workspace.checks import run_checks
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
peer = open_peer(*select_identity(sys.argv[1], "peers", "core", None))
[queue] = peer.home[MergeQueueStore].list_all()
run_checks(peer, queue, queue.state.root)
"""


@pytest.fixture
def project(tmp_path: Path) -> Iterator[CheckedRepository]:
    repository = CheckedRepository(make_network(tmp_path), tmp_path / "my shop")
    yield repository
    repository.peer.home.close()


def test_commands_run_in_order_and_come_from_the_users_commit(project: CheckedRepository) -> None:
    """SETUP-1, SETUP-3."""
    project.submit(
        "echo task >>order; cat order", setup="echo setup >order", check="echo check >>order"
    )
    result = project.check(project.add_result({".peer.toml": 'check = "echo forged >>order"'}))
    assert (result.status, result.output) == (0, "setup\ncheck\ntask")


@pytest.mark.parametrize("failing", ["setup", "check", "task_check"])
def test_failure_names_its_command_and_has_only_its_output(
    project: CheckedRepository, failing: str
) -> None:
    command = "echo first; echo; echo third >&2; exit 3"
    commands = dict.fromkeys(["setup", "check", "task_check"], "printf noise") | {failing: command}
    project.submit(commands["task_check"], setup=commands["setup"], check=commands["check"])
    result = project.check()
    assert (result.status, result.command, result.output) == (3, command, "first\n\nthird")
    assert (result.is_setup, result.is_task_check) == (failing == "setup", failing == "task_check")


def test_task_check_runs_in_the_virtual_environment_of_the_repository(
    project: CheckedRepository,
) -> None:
    setup = "mkdir env; echo 'export ACTIVE=yes' >env/activate"
    project.submit('test "$ACTIVE" = yes', setup=setup, check=". env/activate && true")
    assert project.check().status == 0


def test_failing_line_fails_a_check_of_several_lines(project: CheckedRepository) -> None:
    project.submit(check="false\ntrue\n")
    assert project.check().status == 1


@pytest.mark.parametrize(("failures", "status"), [(1, 0), (2, 1)])
def test_failure_is_repeated_once_in_a_fresh_checkout(
    project: CheckedRepository, tmp_path: Path, failures: int, status: int
) -> None:
    """SETUP-3, SETUP-4."""
    runs = tmp_path / "runs"
    project.submit(check=f"mkdir once && echo >>{runs} && [ $(wc -l <{runs}) -gt {failures} ]")
    assert project.check().status == status
    assert runs.read_text() == "\n\n"


def test_pass_counts_until_the_tree_or_a_copied_file_changes(
    project: CheckedRepository, tmp_path: Path
) -> None:
    """SETUP-4."""
    runs = tmp_path / "runs"
    (project.path / ".env").write_text("a")
    project.submit(check=f"cat .env >>{runs}", copy=[".env"])
    assert project.check() == project.check()
    project.check(project.add_result({"price.txt": "right"}))
    (project.path / ".env").write_text("b")
    project.check()
    assert runs.read_text() == "aab"


def test_check_that_hangs_times_out_once(
    project: CheckedRepository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SETUP-3."""
    monkeypatch.setattr(runner, "_MINUTE_MS", 2_000)
    project.submit(check=f"echo $$ >>{tmp_path}/pids; exec sleep 600", timeout=1)
    assert project.check().status == 124
    [pid] = (tmp_path / "pids").read_text().split()
    assert not is_process_running(int(pid))


def test_stopping_ends_detached_processes(project: CheckedRepository, tmp_path: Path) -> None:
    """SETUP-3."""
    pid_file = tmp_path / "pid"
    project.submit(check=f"setsid sleep 600 & echo $! >pid; mv pid {pid_file}; wait")
    with pytest.raises(CheckStoppedError):
        project.check(should_stop=pid_file.exists)
    assert not is_process_running(int(pid_file.read_text()))


def test_processes_of_a_killed_caller_are_ended_but_not_before(
    project: CheckedRepository, tmp_path: Path
) -> None:
    """SETUP-3."""
    pid_file = tmp_path / "pid"
    project.submit(check=f"echo $$ >pid; mv pid {pid_file}; exec sleep 600")
    with ChildProcess([sys.executable, "-c", RUN_BASELINE, project.cli.home]) as caller:
        wait_until(pid_file.exists)
        clean_up_checks(project.peer)
        assert is_process_running(int(pid_file.read_text()))
        caller.kill()
        caller.wait()
        clean_up_checks(project.peer)
        assert not is_process_running(int(pid_file.read_text()))
    assert not list(Path(project.peer.folder or "").glob("checks/*/*"))


def test_agents_task_runs_no_command_without_a_sandbox(
    project: CheckedRepository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SETUP-6."""
    monkeypatch.setattr("peer.engines.sandbox.probe.find_srt", lambda: None)
    project.submit(by_agent=True, setup=f"touch {tmp_path}/ran")
    with pytest.raises(CheckBlockedError):
        project.check()
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize("link", ["secrets", "secrets/key"])
def test_link_in_a_result_does_not_redirect_a_copied_file(
    project: CheckedRepository, tmp_path: Path, link: str
) -> None:
    """SETUP-7."""
    outside = tmp_path / "outside"
    outside.mkdir()
    project.submit(check="true", copy=["secrets"])
    (project.path / link).parent.mkdir(exist_ok=True)
    (project.path / link).symlink_to(outside if link == "secrets" else outside / "key")
    commit = project.add_result({}, link)
    (project.path / "secrets").mkdir()
    (project.path / "secrets/key").write_text("secret")
    project.check(commit)
    assert list(outside.iterdir()) == []


def test_received_copies_replace_earlier_ones_and_stay_below_the_listed_paths(
    project: CheckedRepository,
) -> None:
    """SETUP-7."""
    project.submit(copy=[".env", "secrets"])
    queue = project.queue._replace(submitter="scout@lab", path="")
    store_received_copies(project.peer, queue, {".env": b"old"})
    store_received_copies(project.peer, queue, {"secrets/key": b"new"})
    for name in ("other", "secrets/../../other", "secrets/.git/config", ".env2"):
        with pytest.raises(UsageError):
            store_received_copies(project.peer, queue, {name: b""})
    [copy] = load_copies(project.peer, queue, None)
    assert (copy.name, copy.content) == ("secrets/key", b"new")


def test_task_of_another_peer_gets_the_users_files_only_if_they_are_sent(
    project: CheckedRepository,
) -> None:
    """SETUP-7."""
    (project.path / ".env").write_text("secret")
    task = project.submit(copy=[".env"])._replace(coordinator="scout@lab")
    assert load_copies(project.peer, project.queue, task) == []
    options = replace(task.options, send_copies=True)
    assert load_copies(project.peer, project.queue, task._replace(options=options))


def test_check_is_blocked_without_a_posix_shell(
    project: CheckedRepository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "find_posix_shell", lambda: None)
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher._is_worker_needed", lambda _: False)
    update_settings(project.peer.folder or "", {"work.shell": "yes", "work.sandbox": "off"})
    reload_settings(project.peer)
    task = add_task(
        project.peer, "echo 1", method="shell", options=TaskOptions(check="echo x; false")
    )
    run_slot(project.peer, 0, make_task_runner(0))
    run_merge_queues(project.peer)
    assert homes.get_task(project.peer, task.id).state == "merging"
    output = PeerCli(tmp_path)("task", "show", "--as", "core", task.id).stdout
    assert "install Git for Windows" in " ".join(output.split())


@pytest.mark.slow
def test_largest_allowed_copies_fit_into_an_encrypted_attachment() -> None:
    content = random.Random(1).randbytes(MAX_COPIED_BYTES // MAX_COPIED_FILES)
    files = {f"{number:0200}": content for number in range(MAX_COPIED_FILES)}
    assert len(pack_archive(files)) <= MAX_FILE_BYTES
