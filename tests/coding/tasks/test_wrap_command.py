"""`work.wrap`: task processes are started and signalled through the user's wrapper command."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

import pytest

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home import lock
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks import submit

pytestmark = pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="looks into /proc")


def write_wrapper(base: Path, *lines: str) -> str:
    """Write a Python wrapper that runs these lines and then its arguments; return its path."""
    path = base / "wrap"
    header = [f"#!{sys.executable}", "import os, subprocess, sys"]
    path.write_text("\n".join([*header, *lines, "os.execvp(sys.argv[1], sys.argv[1:])"]))
    path.chmod(0o700)
    return str(path)


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def open_wrapped_peer(cli: PeerCli, wrapper: str, **engines: str) -> LocalPeer:
    values = {"work.shell": "yes", "work.wrap": wrapper}
    values |= {f"engines.{name}": command for name, command in engines.items()}
    # A worker reloads the settings before each task.
    update_settings(str(cli.get_peer_dir("core")), values)
    return open_peer(*select_identity(str(cli.home), "peers", "core", None))


def run_task(peer: LocalPeer, text: str, method: str = "shell", **options: str) -> Task:
    """Add a task, run a worker and return the finished task."""
    task = submit.add_task(peer, text, method=method, options=TaskOptions(**options))  # type: ignore[arg-type]
    run_slot(peer, 0, make_task_runner(0))
    current = homes.get_task(peer, task.id)
    assert current.is_finished, current.reason
    return current


@pytest.mark.integration
def test_task_commands_and_agents_start_through_the_configured_wrapper_command(
    cli: PeerCli,
) -> None:
    peer = open_wrapped_peer(
        cli, write_wrapper(cli.base, "os.environ['BEHIND'] = 'yes'"), script="sh -c 'echo $BEHIND'"
    )
    assert run_task(peer, "echo $BEHIND").result == "yes"
    assert run_task(peer, "echo $BEHIND", "agent", engine="script").result == "yes"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("os.environ.clear(); os.environ['PATH'] = '/usr/bin:/bin'", "--preserve-env"),
        ("os.closerange(3, 1000)", "lock descriptor"),
        ("sys.exit('a password is required')", "cannot start programs: a password is required"),
    ],
)
def test_broken_wrapper_fails_the_task_before_anything_runs(
    cli: PeerCli, line: str, message: str
) -> None:
    """The failure is permanent, because a retry would not help."""
    peer = open_wrapped_peer(cli, write_wrapper(cli.base, line), script="sh -c 'echo $BEHIND'")
    marker = cli.base / "made"
    for task in (
        run_task(peer, f"touch {marker}"),
        run_task(peer, f"touch {marker}", "agent", engine="script"),
    ):
        assert message in task.reason
        assert task.state == "failed"
    assert not marker.exists()


@pytest.mark.integration
def test_hanging_task_wrapper_command_times_out(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.home.processes.child_process.PROBE_TIMEOUT_S", 1)
    start = time.monotonic()
    task = run_task(
        open_wrapped_peer(cli, write_wrapper(cli.base, "import time; time.sleep(100)")), "true"
    )
    assert " 1 s" in task.reason
    assert time.monotonic() - start < 50


@pytest.mark.integration
def test_cancelled_task_is_killed_through_the_wrapper(cli: PeerCli) -> None:
    """Only another account can signal that account's processes."""
    log = cli.base / "log"
    wrapper = write_wrapper(
        cli.base, f"open({str(log)!r}, 'a').write(' '.join(sys.argv[1:]) + '\\n')"
    )
    peer = open_wrapped_peer(cli, wrapper)
    pid = cli.base / "pid"
    stop = f"{sys.executable} {cli.base / 'stop'}"
    (cli.base / "stop").write_text(
        "from peer.coding.tasks.storage.store import TaskStore\n"
        "from peer.home.local_peer import open_peer\n"
        "from peer.home.storage.paths import select_identity\n"
        f"peer = open_peer(*select_identity({str(cli.home)!r}, 'peers', 'core', None))\n"
        "[task] = peer.home[TaskStore].list_running()\n"
        "with peer.home.transaction(): peer.home[TaskStore].apply_event(task, 'cancelled', 1)\n"
    )
    task = run_task(peer, f"echo $$ > {pid}; env -u PEER_TASK sleep 100 & {stop}; wait")
    assert task.state == "cancelled"
    assert f"kill -15 -{pid.read_text().strip()}" in log.read_text()
    assert not os.path.exists(f"/proc/{pid.read_text().strip()}")


def test_task_waits_while_an_earlier_agent_process_still_holds_the_worker_lock(
    cli: PeerCli,
) -> None:
    """An earlier agent that runs as another user cannot be killed."""
    peer = open_wrapped_peer(cli, "")
    task = submit.add_task(peer, "echo hello", method="shell")
    with lock.try_acquire_inheritable(peer.folder or "", "agent-0.lock"):
        run_slot(peer, 0, make_task_runner(0))
        current = homes.get_task(peer, task.id)
        assert (current.state, current.failed_attempts) == ("waiting", 0)
        assert "is still running" in current.reason


@pytest.mark.integration
def test_wrapper_can_hide_steward_keys_from_tasks(cli: PeerCli) -> None:

    keys = cli.home / "stewards"
    hidden = f"unshare -m sh -c 'mount -t tmpfs none {keys} && exec \"$@\"' sh"
    if subprocess.run([*shlex.split(hidden), "true"], check=False, capture_output=True).returncode:
        pytest.skip("this account cannot mount file systems")
    assert run_task(open_wrapped_peer(cli, ""), f"ls {keys} | wc -l").result == "1"
    assert run_task(open_wrapped_peer(cli, hidden), f"ls {keys} | wc -l").result == "0"
