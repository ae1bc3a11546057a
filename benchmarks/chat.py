"""The delay from a chat message to its turn, and the memory of a service with Telegram.

`peer chat` runs in tmux, and Telegram is a local server. Both talk to a running service.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.agents import BARE, PAUSE_SECONDS, Machine, time_idle_python
from benchmarks.measure import Target, compare, print_verdict
from tests.support.bots.telegram import TelegramServer
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess, add_descendants, find_processes
from tests.support.terminal import Terminal, open_terminal

ROUNDS = 15
AGENTS = 5
START_BOUND = 25
MAX_MEMORY_MIB = 150
TARGETS = (
    f"a message in `peer chat` or Telegram starts a command's turn within {START_BOUND} x {BARE}",
    f"the idle service with {AGENTS} agents and Telegram uses less than {MAX_MEMORY_MIB} MiB",
)


def run(rounds: int) -> None:
    """Print the delay of a turn for each chat, and the memory of all processes afterwards."""
    with tempfile.TemporaryDirectory(prefix="chat-") as top, TelegramServer() as phone:
        machine = Machine(Path(top), AGENTS, ": > ../started; echo Done.")
        for key, value in phone.write_settings(machine.top).items():
            machine.run("config", "set", key, value)
        quiet = subprocess.DEVNULL
        command = machine.command
        with ChildProcess([*command, "run"], env=machine.environment, stdout=quiet, stderr=quiet):
            wait_until(lambda: phone.has_listener)
            chat = [*command, "chat", "agent0"]
            with open_terminal(chat, machine.top, machine.environment, columns=80) as terminal:
                terminal.wait_for_text("A message starts")
                _compare("peer chat", machine, partial(_type, terminal), rounds)
            _compare("Telegram", machine, partial(phone.type, "/ask agent1 Start."), rounds)
            time.sleep(PAUSE_SECONDS)
            _report_memory(machine)


def _type(terminal: Terminal) -> None:
    terminal.press("Start.", "Enter")


def _compare(chat: str, machine: Machine, send: Callable[[], None], rounds: int) -> None:
    def time_turn_start() -> float:
        time.sleep(PAUSE_SECONDS)
        marker = machine.top / "started"
        marker.unlink(missing_ok=True)
        began = time.perf_counter()
        send()
        wait_until(marker.exists, interval_s=0.002)
        return time.perf_counter() - began

    name = "from the message to the command"
    trials = {BARE: time_idle_python, name: time_turn_start}
    compare(chat, BARE, trials, [Target(name, at_most=START_BOUND)], rounds)


def _report_memory(machine: Machine) -> None:
    processes = set(add_descendants(find_processes(HOME=machine.environment["HOME"])))
    sizes = sorted(process.memory_info().rss / 2**20 for process in processes)
    print_verdict(
        "resident memory of all processes",
        f"less than {MAX_MEMORY_MIB} MiB",
        f"{' + '.join(f'{size:.1f}' for size in sizes)} = {sum(sizes):.1f} MiB",
        sum(sizes) < MAX_MEMORY_MIB,
    )
