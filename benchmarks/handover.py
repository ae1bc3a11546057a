"""The delay of a start, a dependent task, a cancellation and a halt across three machines.

The laptop submits, the server coordinates and the desktop works. They are set up with `peer init`
and `peer join --code`, and their crontab is never run, so only the services carry the messages.
Each time runs from the start of the command, or the end of the dependency, to the agent's process.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from benchmarks.measure import print_verdict
from peer.home.version import PEER_COMMAND
from peer.platform.processes import is_process_running

ROUNDS = 1
TARGETS = ("a start, a handover, a cancellation or a halt takes 5 s on a folder and 40 s over git",)
LIMITS_S = {"folder": 5, "folder without change events": 5, "git": 40}
MACHINES = ("laptop", "server", "desktop")
TIMEOUT_S = 180
SCRIPTS = {
    "crontab": "touch ~/table; case $1 in -l) cat ~/table;; *) cat >~/table;; esac",
    "systemctl": "exit 1",
    "launchctl": "exit 1",
    "agent": "cd; echo $$ >new; mv new pid; until rm go; do sleep 0.1; done 2>/dev/null; echo ok",
}


class Team:
    """Three homes and their shared folder in one directory."""

    def __init__(self, root: Path, medium: str) -> None:
        self.root = root
        self._share = str(root / "net")
        self.environment = {
            "HOME": str(root),
            "PATH": f"{root}{os.pathsep}{os.environ['PATH']}",
            "PEER_RUN_WATCH": "auto" if medium == "folder" else "polling",
            "PEER_WORK_SANDBOX": "off",
            "PEER_WORK_AWAKE": "no",
            "PEER_WORK_NORMAL": "script",
        }
        for name, text in SCRIPTS.items():
            (root / name).write_text(f"#!/bin/sh\n{text}\n", encoding="utf-8")
            (root / name).chmod(0o755)
        if medium == "git":
            subprocess.run(["git", "init", "-q", "--bare", f"{root}/net.git"], check=True)
            self._share = f"file://{root}/net.git"

    def call(self, machine: str, *arguments: str) -> dict[str, Any]:
        """Run a command on a machine, and return its JSON output."""
        command = [*PEER_COMMAND, *arguments, "--json", "--home", str(self.root / machine)]
        result = subprocess.run(
            command, env=self.environment, cwd=self.root, capture_output=True, check=False
        )
        is_pending = result.returncode == 4 and "cancel" in arguments
        if result.returncode and not is_pending:
            raise RuntimeError(result.stderr.decode())
        return dict(json.loads(result.stdout))

    def join(self) -> None:
        """Create the network and its squad, in which only the desktop has an agent."""
        self.call("laptop", "init", self._share, "--as", "laptop", "--no-passphrase")
        for name in MACHINES[1:]:
            code = self.call("laptop", "member", "invite", name, "--squad", "dev")["code"]
            self.call(name, "join", self._share, "--code", code)
        self.call("desktop", "config", "set", "engines.script", str(self.root / "agent"))
        time.sleep(15)  # The services load the new roster and settings.
        self.call("laptop", "tick")

    def submit(self, *options: str) -> str:
        """Submit a task to the squad, and return its ID."""
        return str(
            self.call("laptop", "do", "--squad", "dev", "--no-repo", *options, "Work.")["id"]
        )

    def wait_for_agent(self) -> int:
        """Wait until the next agent starts, and return its process ID."""
        path = self.root / "pid"
        wait_until(path.exists)
        pid = int(path.read_bytes())
        path.unlink()
        return pid


def run(rounds: int) -> None:
    """Measure the delays on each kind of shared folder."""
    for medium, limit_s in list(LIMITS_S.items()) * rounds:
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
            team = Team(Path(directory), medium)
            try:
                team.join()
                delays_s = _measure_delays(team)
            finally:
                for name in MACHINES:
                    team.call(name, "uninstall", "--yes")
        print(f"\nHandovers: {medium}\n")
        for label, delay_s in delays_s.items():
            print_verdict(label, f"at most {limit_s} s", f"{delay_s:.1f} s", delay_s <= limit_s)


def _measure_delays(team: Team) -> dict[str, float]:
    started_s = time.monotonic()
    first_id = team.submit()
    team.wait_for_agent()
    delays_s = {"start": time.monotonic() - started_s}
    second_id = team.submit("--after", first_id)
    time.sleep(3)
    started_s = time.monotonic()
    (team.root / "go").touch()
    pid = team.wait_for_agent()
    delays_s["dependent task"] = time.monotonic() - started_s
    delays_s["cancellation"] = _measure_stop(team, pid, "task", "cancel", second_id)
    team.submit()
    delays_s["halt"] = _measure_stop(team, team.wait_for_agent(), "halt")
    return delays_s


def _measure_stop(team: Team, pid: int, *arguments: str) -> float:
    started_s = time.monotonic()
    with ThreadPoolExecutor() as pool:  # The command may wait longer, for its confirmation.
        command = pool.submit(team.call, "laptop", *arguments)
        wait_until(lambda: not is_process_running(pid))
        delay_s = time.monotonic() - started_s
        command.result()
    return delay_s


def wait_until(condition: Callable[[], bool]) -> None:
    """Poll a condition, and raise TimeoutError after `TIMEOUT_S`."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"no handover within {TIMEOUT_S} s")
        time.sleep(0.05)
