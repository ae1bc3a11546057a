"""Submit a task, follow it, and attach to it from a terminal."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psutil

from peer.extensions.tasks.terminal.tmux import TmuxSession
from peer.kernel.platform.processes import is_process_running
from tests.extensions.engines.programs.programs.terminal import TIMEOUT_S, Terminal, open_terminal
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until

_EXIT_MARKER = "exit status "


class RunningTask:
    """A task of the peer core."""

    def __init__(self, cli: PeerCli, *arguments: str) -> None:
        self._cli = cli
        self.id = cli("do", "--as", "core", "--json", *arguments).json["id"]
        self.folder = cli.get_peer_dir("core") / "tasks" / self.id
        self.tmux = TmuxSession(str(self.folder))

    def run(self, action: str, *arguments: str) -> Any:
        """Run a subcommand of `peer task`, and return its JSON."""
        return self._cli("task", action, self.id, *arguments, "--as", "core", "--json").json

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Poll until a condition holds. On timeout, fail and show the log and the screen."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, f"{self.read_log()}\n{self.tmux.read_screen()}"
            time.sleep(0.3)

    def wait_for_state(self, state: str) -> Any:
        """Return the task's details once it is in a state."""
        self.wait_until(lambda: self.run("show")["state"] == state)
        return self.run("show")

    def read_log(self) -> str:
        """Return the task's log."""
        path = self.folder / "log"
        return path.read_text() if path.exists() else ""

    @contextmanager
    def attach(self, **variables: str) -> Iterator[Terminal]:
        """Run `peer task log --follow` in a terminal, which is itself a tmux session."""
        arguments = self._cli.build_argv("task", "log", "--follow", self.id, "--as", "core")
        environment = self._cli.environment | variables
        # tmux sometimes misses the exit status of a pane.
        command = ["sh", "-c", f'"$@"; echo "{_EXIT_MARKER}$?."', "sh", *map(str, arguments)]
        with open_terminal(command, self._cli.base, environment) as terminal:
            yield terminal


def wait_for_exit(terminal: Terminal) -> int:
    """Return the exit code of a terminal's program."""
    terminal.wait_for_text(_EXIT_MARKER)
    return int(terminal.read_screen().partition(_EXIT_MARKER)[2].partition(".")[0])


def kill_worker(task_id: str) -> list[psutil.Process]:
    """Kill only the worker of a running task with SIGKILL, and return the task's processes."""
    processes = [
        process
        for process in psutil.process_iter(["environ", "ppid"])
        if task_id in (process.info["environ"] or {}).get("PEER_TASK", "")
    ]
    parent_ids = {process.info["ppid"] for process in processes}
    [worker] = [
        process
        for process in psutil.process_iter(["cmdline"])
        if process.pid in parent_ids and "work" in (process.info["cmdline"] or ())
    ]
    worker.kill()
    wait_until(lambda: not is_process_running(worker.pid))
    return processes
