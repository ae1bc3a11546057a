"""`work.wrap`: what does tasks runs behind a program of the owner's, and ends behind it, too."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

import pytest

from peer.core import lock
from peer.core.context import Context, open_peer
from peer.core.settings_editor import update_settings
from peer.storage.paths import select_identity
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import queue
from peer.worker import wrap_command
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="looks into /proc")


def program(base: Path, *lines: str) -> str:
    """The path of a program in Python that, as the last thing, runs its arguments."""
    path = base / "wrap"
    head = [f"#!{sys.executable}", "import os, subprocess, sys"]
    path.write_text("\n".join([*head, *lines, "os.execvp(sys.argv[1], sys.argv[1:])"]))
    path.chmod(0o700)
    return str(path)


@pytest.fixture
def typed(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def opened(typed: PeerCli, wrapped: str, **engines: str) -> Context:
    wanted = {"work.shell": "yes", "work.wrap": wrapped}
    wanted |= {f"engines.{name}": command for name, command in engines.items()}
    update_settings(str(typed.get_peer_dir("core")), wanted)  # a worker reads them before each task
    return open_peer(*select_identity(str(typed.home), "peers", "core", None))


def done(peer: Context, text: str, method: str = "shell", **options: str) -> Task:
    """A task after a worker had it."""
    task = queue.add_task(peer, text, method=method, options=TaskOptions(**options))  # type: ignore[arg-type]
    run_slot(peer, 0, make_task_runner(0))
    found = homes.get_task(peer, task.id)
    assert found.is_finished, found.reason
    return found


def test_commands_and_agents_run_behind_it(typed: PeerCli) -> None:
    peer = opened(
        typed, program(typed.base, "os.environ['BEHIND'] = 'yes'"), script="sh -c 'echo $BEHIND'"
    )
    assert done(peer, "echo $BEHIND").result == "yes"
    assert done(peer, "echo $BEHIND", "agent", engine="script").result == "yes"


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("os.environ.clear(); os.environ['PATH'] = '/usr/bin:/bin'", "drops the environment"),
        ("os.closerange(3, 1000)", "closes the descriptor of a lock"),
        ("sys.exit('a password is required')", "starts no programs: a password is required"),
    ],
)
def test_what_it_drops_is_said_before_anything_runs(typed: PeerCli, line: str, why: str) -> None:
    """Once and for all: trying again would not help."""
    peer = opened(typed, program(typed.base, line), script="sh -c 'echo $BEHIND'")
    made = typed.base / "made"
    for task in (
        done(peer, f"touch {made}"),
        done(peer, f"touch {made}", "agent", engine="script"),
    ):
        assert why in task.reason
        assert task.state == "failed"
    assert not made.exists()


def test_one_that_hangs_is_given_up(typed: PeerCli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wrap_command, "answer_s_max", 1)
    began = time.monotonic()
    task = done(opened(typed, program(typed.base, "import time; time.sleep(100)")), "true")
    assert "took more than 1 s" in task.reason
    assert time.monotonic() - began < 50


def test_what_runs_behind_it_is_ended_behind_it(typed: PeerCli) -> None:
    """Another account's programs can be ended only as that account."""
    log = typed.base / "log"
    wrapped = program(typed.base, f"open({str(log)!r}, 'a').write(' '.join(sys.argv[1:]) + '\\n')")
    peer = opened(typed, wrapped)
    pid = typed.base / "pid"
    stop = f"{sys.executable} {typed.base / 'stop'}"
    (typed.base / "stop").write_text(
        "from peer.core.context import open_peer\n"
        "from peer.storage.paths import choose\n"
        f"peer = open_peer(*choose({str(typed.home)!r}, 'peers', 'core', None))\n"
        "[task] = peer.home.tasks.running()\n"
        "with peer.home.transaction(): peer.home.tasks.move(task, 'cancelled', 1)\n"
    )
    task = done(peer, f"echo $$ > {pid}; env -u PEER_TASK sleep 100 & {stop}; wait")
    assert task.state == "cancelled"
    assert f"kill -15 -{pid.read_text().strip()}" in log.read_text()
    assert not os.path.exists(f"/proc/{pid.read_text().strip()}")


def test_nothing_begins_beside_what_could_not_be_ended(typed: PeerCli) -> None:
    """An earlier agent that runs as somebody else still holds the lock of its place."""
    peer = opened(typed, "")
    task = queue.add_task(peer, "echo hello", method="shell")
    with lock.try_acquire_inheritable(peer.folder or "", "agent-0.lock"):
        run_slot(peer, 0, make_task_runner(0))
        found = homes.get_task(peer, task.id)
        assert (found.state, found.failed_attempts) == ("waiting", 0)
        assert "still runs" in found.reason


def test_what_an_owner_hides_no_task_sees(typed: PeerCli) -> None:
    """Such as the keys of stewards; the way out that `docs/guides/connect.md` names."""
    keys = typed.home / "stewards"
    hidden = f"unshare -m sh -c 'mount -t tmpfs none {keys} && exec \"$@\"' sh"
    if subprocess.run([*shlex.split(hidden), "true"], check=False, capture_output=True).returncode:
        pytest.skip("this account may mount nothing")
    assert done(opened(typed, ""), f"ls {keys} | wc -l").result == "1"
    assert done(opened(typed, hidden), f"ls {keys} | wc -l").result == "0"
