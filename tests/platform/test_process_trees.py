"""A process tree ends as a whole, and a record never leads to an unrelated process."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from peer.home.processes.child_process import kill_leftover_processes, locate_group_records
from peer.platform.process_trees import (
    find_recorded_groups,
    signal_process_tree,
    start_process_tree,
)
from peer.platform.processes import KILL, find_processes_by_variable, is_process_running
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess

pytestmark = pytest.mark.integration

START_SLEEPER = (
    "import subprocess, sys; from peer.platform.process_trees import *;"
    "child = {}([sys.executable, '-c', 'import time; time.sleep(300)']);"
    "print(child.pid, flush=True); input()"
)


def read_pid(process: subprocess.Popen[bytes]) -> int:
    assert process.stdout is not None
    return int(process.stdout.readline())


def test_killing_a_tree_ends_a_descendant_whose_parent_has_exited(tmp_path: Path) -> None:
    command = [sys.executable, "-c", START_SLEEPER.format("subprocess.Popen")]
    environment = {**os.environ, "TREE": str(tmp_path)}
    with start_process_tree(
        command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as root:
        descendant = read_pid(root)
        assert root.pid in find_processes_by_variable("TREE", str(tmp_path))
        assert find_processes_by_variable("TREE", str(tmp_path)[:-1]) == []
        root.kill()
    assert is_process_running(descendant)
    signal_process_tree(root, KILL)
    wait_until(lambda: not is_process_running(descendant))


@pytest.mark.windows
def test_tree_ends_when_its_starter_is_killed() -> None:
    command = [sys.executable, "-c", START_SLEEPER.format("start_process_tree")]
    with ChildProcess(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as starter:
        root = read_pid(starter)
        assert is_process_running(root)
        starter.kill()
        wait_until(lambda: not is_process_running(root))


@pytest.mark.windows
def test_ctrl_c_at_the_console_spares_a_background_process(tmp_path: Path) -> None:
    script = """
import os, signal, subprocess, sys, time
from peer.platform.process_trees import start_background_process
signal.signal(signal.SIGINT, lambda *_: None)
wait = "import os, sys, time; open(sys.argv[1], 'w')\\n"
wait += "while not os.path.exists('end'): time.sleep(.1)"
foreground = subprocess.Popen([sys.executable, "-c", wait, "foreground"])
background = start_background_process([sys.executable, "-c", wait, "background"], None, os.environ)
while len(os.listdir()) < 2:
    time.sleep(0.1)
os.kill(0, signal.CTRL_C_EVENT)
try:
    foreground.wait(60)
finally:
    open("end", "w")
sys.exit(background.wait())
"""
    result = subprocess.run(
        [sys.executable, "-c", script],
        cwd=tmp_path,
        input=b"",
        capture_output=True,
        creationflags=0x0800_0000,  # CREATE_NO_WINDOW gives the script a console of its own.
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.posix
def test_recorded_group_is_killed_after_its_leader_has_exited(tmp_path: Path) -> None:
    prefix = locate_group_records(str(tmp_path), "attempt")
    with start_process_tree(
        ["sh", "-c", "sleep 300 & echo $!"], record_prefix=prefix, stdout=subprocess.PIPE
    ) as leader:
        descendant = read_pid(leader)
    kill_leftover_processes(str(tmp_path), "another attempt")
    assert is_process_running(descendant)
    kill_leftover_processes(str(tmp_path), "attempt")
    wait_until(lambda: not is_process_running(descendant))
    assert os.listdir(os.path.dirname(prefix)) == []


@pytest.mark.posix
@pytest.mark.parametrize("start_time", ["1", ""])
def test_record_does_not_match_a_group_that_has_reused_its_id(
    tmp_path: Path, start_time: str
) -> None:
    with start_process_tree(["cat"], stdin=subprocess.PIPE) as stranger:
        (tmp_path / f"record.{stranger.pid}:{start_time}").touch()
        assert find_recorded_groups(str(tmp_path / "record")) == []


def test_process_that_reuses_the_pid_of_a_leftover_is_not_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ChildProcess([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as unrelated:
        monkeypatch.setattr(
            "peer.home.processes.child_process.find_processes_by_variable",
            lambda *_: [unrelated.pid],
        )
        monkeypatch.setattr("peer.home.processes.child_process.sleep_ms", lambda _: None)
        kill_leftover_processes(str(tmp_path), "attempt")
        unrelated.communicate(b"\n")
    assert unrelated.returncode == 0
