"""Run `peer` as real processes, with helper programs that work on every operating system."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from peer import Peer
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.views.models import TaskSummary
from peer.home.version import PEER_COMMAND
from peer.platform.processes import find_processes_by_variable
from peer.platform.shell import join_posix
from tests.support.polling import wait_until
from tests.support.processes import end_processes, find_processes

# The grandchild has no parent, no inherited descriptor and no task ID, so only its tree reveals it.
# It appends to the file `runs` whether the grandchild of an earlier run was still alive.
_JOB = """
import os, subprocess, sys, time
from peer.platform.locks import try_lock
os.chdir(os.path.dirname(__file__))
os.environ.pop("PEER_TASK", None)
if len(sys.argv) < 3:
    subprocess.Popen([sys.executable, *sys.argv, "child"])
else:
    is_alone = try_lock(os.open("job.lock", os.O_RDWR | os.O_CREAT))
    with open("runs", "a") as file:
        file.write(f"{os.getpid()} {is_alone}\\n")
if len(sys.argv) != 2:
    time.sleep(300)
"""


class PortableAccount:
    """A user's directory and environment. `prefix` is a command that starts each `peer`."""

    def __init__(self, base: Path, prefix: Sequence[str]) -> None:
        self.base = base
        self.prefix = prefix
        self.env = {
            **os.environ,
            "HOME": str(base),
            "USERPROFILE": str(base),
            "PEER_HOME": str(base / "home"),
            "PEER_NAME": "kay",
        }

    def __call__(self, *arguments: str, exit_code: int = 0) -> subprocess.CompletedProcess[str]:
        result = self.run([*self.prefix, *PEER_COMMAND, *arguments])
        assert result.returncode == exit_code, result.stdout + result.stderr
        return result

    def run(self, command: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=self.base,
            env=self.env,
            input=stdin,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
        )

    def write_script(self, name: str, source: str) -> str:
        """Write a Python script, and return its command line for a setting or for `sh`."""
        (self.base / name).write_text(source, encoding="utf-8")
        return join_posix([sys.executable, str(self.base / name)])

    def run_task(self, *arguments: str) -> TaskSummary:
        """Submit a task, and return its details once it has ended or an attempt has failed."""
        task_id = json.loads(self("do", "--json", *arguments).stdout)["id"]
        with Peer.open(home=self.env["PEER_HOME"], name="kay") as peer:
            return wait_until(
                lambda: get_task(peer.local, task_id),
                satisfies=lambda task: (
                    task.state in ("done", "failed")
                    or (task.state in ("waiting", "merging") and task.reason)
                ),
                timeout_s=200,
                interval_s=0.4,
            )

    def start_job(self) -> str:
        """Start a task whose program leaves a grandchild running, and return the task's ID."""
        self("config", "set", "methods.job", self.write_script("job.py", _JOB))
        task = json.loads(self("do", "--json", "--method", "job", "Keep running.").stdout)
        wait_until(self.list_job_runs)
        return str(task["id"])

    def list_job_runs(self) -> list[tuple[int, bool]]:
        """Return the PID of each run's grandchild, and whether it was the only one."""
        path = self.base / "runs"
        lines = path.read_text().splitlines() if path.exists() else []
        return [(int(line.split()[0]), line.endswith("True")) for line in lines]

    def list_pids(self) -> list[int]:
        return find_processes_by_variable("USERPROFILE", str(self.base))


@contextmanager
def open_account(parent: Path, prefix: Sequence[str] = ()) -> Iterator[PortableAccount]:
    """Yield an account with the steward `kay`, and end its processes afterwards."""
    account = PortableAccount(parent / "Zoë K", prefix)
    account.base.mkdir()
    try:
        account("init", "net", "--as", "kay", "--no-passphrase", "--every", "never")
        yield account
    finally:
        end_processes(lambda: find_processes(USERPROFILE=account.base))
