"""The delay before a turn, and the cost of twenty idle agents, compared with `python -c pass`."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psutil

from benchmarks.measure import Target, compare, measure, print_verdict

ROUNDS = 15
AGENTS = 20
BARE = "python -c pass"
JOB = f"peer tick, {AGENTS} idle agents"
START = "from `peer send` to the command"
JOB_BOUND = 40
START_BOUND = 25
MAX_MEMORY_MIB = 150
TIMEOUT_SECONDS = 60
PAUSE_SECONDS = 3  # Lets the previous turn and the ticks after it end.
# None of these becomes due during a run.
ROUTINES = """\
routines.report = {{ every = "0 9 29 2 *", text = "Report the sales." }}
routines.stock = {{ every = "30 8 29 2 *", text = "Count the stock." }}
routines.backup = {{ every = "30d", text = "Check the backup." }}
routines.orders = {{ every = "1d", when = "true", text = "Check these orders." }}
routines.invoices = {{ watch = "{scans}", text = "Book these invoices." }}
"""
TARGETS = (
    f"one scheduled job for {AGENTS} idle agents: at most {JOB_BOUND} times as long as {BARE}",
    f"with the service, a command's turn starts within {START_BOUND} times that after `peer send`",
    f"their service uses at most {MAX_MEMORY_MIB} MiB of memory",
)


class Machine:
    """A home with a network and idle agents, each with five routines. Its scheduler is a stub."""

    def __init__(self, top: Path, agent_count: int, script: str) -> None:
        self.top = top
        for name, exit_code in (("crontab", 0), ("systemctl", 1)):
            (top / name).write_text(f"#!/bin/sh\nexit {exit_code}\n")
            (top / name).chmod(0o755)
        self.environment = {
            "PATH": f"{top}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(top / "user"),
            "USER": "kay",
        }
        (top / "user").mkdir()
        self.command = [os.path.join(os.path.dirname(sys.executable), "peer")]
        self.run("init", str(top / "net"), "--no-passphrase", "--every", "never")
        for number in range(agent_count):
            name = f"agent{number}"
            (top / name).mkdir()
            (top / f"{name}-scans").mkdir()
            (top / name / "agent.toml").write_text(ROUTINES.format(scans=top / f"{name}-scans"))
            self.run("agent", "add", name, str(top / name), "--run", script, "--yes")
        self.run("tick")

    def run(self, *arguments: str) -> None:
        """Run a `peer` command, which must succeed."""
        command = [*self.command, *arguments]
        subprocess.run(command, env=self.environment, check=True, capture_output=True)

    def time_turn_start(self) -> float:
        """Return the seconds from the end of `peer send` until the agent's command runs."""
        time.sleep(PAUSE_SECONDS)
        marker = self.top / "started"
        marker.unlink(missing_ok=True)
        self.run("send", "agent7", "Start.")
        sent = time.perf_counter()
        _wait_until(marker.exists)
        return time.perf_counter() - sent


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


def _time_python() -> float:
    return measure(lambda: subprocess.run([sys.executable, "-c", "pass"], check=True))


def time_idle_python() -> float:
    """Return the seconds of a start of Python, after earlier work has had time to end."""
    time.sleep(PAUSE_SECONDS)
    return _time_python()


def run(rounds: int) -> None:
    """Print the time of the scheduled job, the delay of a turn, and the memory of the service."""
    with tempfile.TemporaryDirectory(prefix="agents-") as top:
        machine = Machine(Path(top), AGENTS, ": > ../started")
        trials = {BARE: _time_python, JOB: lambda: measure(lambda: machine.run("tick"))}
        compare("The scheduled job", BARE, trials, [Target(JOB, at_most=JOB_BOUND)], rounds)
        with subprocess.Popen(
            [*machine.command, "run"],
            env=machine.environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as service:
            try:
                _measure_service(machine, psutil.Process(service.pid), rounds)
            finally:
                service.terminate()


def _measure_service(machine: Machine, service: psutil.Process, rounds: int) -> None:
    trials = {BARE: time_idle_python, START: machine.time_turn_start}
    compare("With the service", BARE, trials, [Target(START, at_most=START_BOUND)], rounds)
    time.sleep(PAUSE_SECONDS)
    processes = [service, *service.children(recursive=True)]
    mebibytes = sum(process.memory_info().rss for process in processes) / 2**20
    print_verdict(
        "resident memory of the service",
        f"at most {MAX_MEMORY_MIB} MiB",
        f"{mebibytes:.1f} MiB",
        mebibytes <= MAX_MEMORY_MIB,
    )
