"""Time to wake an idle session of real Claude Code and Codex, and the CPU cost of waiting.

The variable AGENTS names the directory of the programs, as `make agents` sets it. The programs run
in tmux against a scripted model, and the sender has another home.
"""

from __future__ import annotations

import os
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from statistics import median

import psutil

from benchmarks.measure import format_seconds, print_verdict
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    OpenAgent,
    open_agent,
    set_up_team,
    wait_for_sessions,
)
from tests.support.terminal import Terminal

ROUNDS = 15
MAX_LATENCY_S = 2
MAX_IDLE_CPU_PERCENT = 0.2
IDLE_S = 60
_PAUSE_S = 2
_SETTLE_S = 10
TARGETS = (
    f"from `peer send` to the model request: a median of at most {MAX_LATENCY_S} s",
    f"our processes in an idle session: at most {MAX_IDLE_CPU_PERCENT} % of a core",
)


def run(rounds: int) -> None:
    """Print the wake-up times and the idle CPU use for each program."""
    if not os.environ.get("AGENTS"):
        print("\nWake-ups: skipped, because they need real agent programs; run `make agents`")
        return
    for program in ("claude", "codex"):
        with (
            set_up_team(Path(os.environ["AGENTS"]).resolve()) as (laptop, desktop),
            open_agent(program, desktop, create_project(desktop, "shop")) as session,
        ):
            wait_for_sessions(session.terminal, desktop, "desktop/shop")
            times = [_time_wake(laptop, session, turn) for turn in range(1, rounds + 1)]
            idle_percent = _measure_idle_cpu_percent(session.terminal)
        spread = f"{format_seconds(min(times))} to {format_seconds(max(times))}"
        print(f"\nWaking {program}: {rounds} questions took {spread}")
        print_verdict(
            "median from `peer send` to the model request",
            f"at most {MAX_LATENCY_S} s",
            format_seconds(median(times)),
            median(times) <= MAX_LATENCY_S,
        )
        print_verdict(
            "idle CPU",
            f"at most {MAX_IDLE_CPU_PERCENT} % of a core",
            f"{idle_percent:.2f} %",
            idle_percent <= MAX_IDLE_CPU_PERCENT,
        )


def _time_wake(sender: AgentAccount, session: OpenAgent, turn: int) -> float:
    """Return the seconds from starting a `peer send` process to the first request of its turn."""
    time.sleep(_PAUSE_S)
    command = sender.build_argv("send", "desktop", "--kind", "question", f"question {turn}?")
    start = time.monotonic()
    subprocess.run(command, env=sender.environment, capture_output=True, check=True)
    session.wait_for_turns(turn)
    return session.script.turn_start_times[turn - 1] - start


def _measure_idle_cpu_percent(terminal: Terminal) -> float:
    time.sleep(_SETTLE_S)
    start_s = _read_cpu_seconds(terminal)
    time.sleep(IDLE_S)
    return (_read_cpu_seconds(terminal) - start_s) / IDLE_S * 100


def _read_cpu_seconds(terminal: Terminal) -> float:
    """Return the CPU time of a terminal's Python processes, which are ours, and their children."""
    total_s = 0.0
    for process in terminal.list_processes():
        with suppress(psutil.Error):
            if os.path.basename(process.exe()).startswith("python"):
                total_s += sum(process.cpu_times()[:4])
    return total_s
