"""Run the demo's commands apart from the user's own home and schedules."""

from __future__ import annotations

import json
import os
import site
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.clock import SystemClock, sleep_ms
from peer.home.version import python_command
from peer.platform.processes import KILL, find_processes_by_variable, read_variable, signal_process
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError

OUTPUT_WIDTH = 76  # The narrator indents the output.
TIMEOUT_S = 300  # Catches hangs only.
TICK_MINUTES = 5
_POLL_MS = 20
# Such variables would tie the demo to the user's own peer, repository or agent session.
_IGNORED_PREFIXES = ("PEER_", "GIT_", "XDG_", "DBUS_", *map(str.upper, PROGRAM_NAMES))
# `peer agent add` installs a scheduled job if it can, so failing programs hide the schedulers.
_SCHEDULER_STUBS = {
    **dict.fromkeys(("crontab", "systemctl", "launchctl"), "#!/bin/sh\nexit 1\n"),
    "schtasks.bat": "@exit /b 1\n",
}


class Machine:
    """A directory that stands for a user's account on one computer.

    Its methods raise `SomaError` if a command fails or hangs. Any thread may call `power_off`.

    Attributes:
        directory: The account's `HOME`, in which its commands run.
        home: Its `PEER_HOME`.
        lag_ms: The time by which the clock of its further commands is behind.
    """

    def __init__(self, directory: Path) -> None:
        """Create the directory, and start the `console`, which runs until `power_off`."""
        self.directory = directory
        self.home = directory / "home"
        self.lag_ms = 0
        self._log_path = directory / "console.log"
        self._command_lock = threading.Lock()
        environment = self._prepare_account()
        with self._log_path.open("wb") as log:
            self._console = subprocess.Popen(
                python_command("peer.interfaces.demo.console"),
                cwd=directory,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )

    def _prepare_account(self) -> dict[str, str]:
        """Create the account's directories, and return its environment."""
        stubs = self.directory / "bin"
        stubs.mkdir(parents=True)
        for name, script in _SCHEDULER_STUBS.items():
            (stubs / name).write_text(script, encoding="utf-8")
            (stubs / name).chmod(0o755)
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(_IGNORED_PREFIXES) and not name.upper().endswith("_PROXY")
        }
        return inherited | {
            "HOME": str(self.directory),
            "USERPROFILE": str(self.directory),
            "PEER_HOME": str(self.home),
            "PATH": os.pathsep.join([str(stubs), *os.get_exec_path()]),
            "PYTHONUSERBASE": site.getuserbase(),  # `peer` may be installed in the user's home.
            "NO_COLOR": "1",
            "COLUMNS": str(OUTPUT_WIDTH),
            "PEER_MEMORY_INJECT": "words",
            "PEER_SCHEDULE_CRON": f"{TICK_MINUTES}m",
        }

    def run(self, *arguments: str) -> str:
        """Run a `peer` command, wait for the turns that follow, and return its standard output."""
        step = f"the demo's command `peer {join_command(arguments)}`"
        clock = SystemClock()
        deadline_ms = clock.monotonic_ms() + TIMEOUT_S * 1000
        watchdog = threading.Timer(TIMEOUT_S, self._kill_processes)
        watchdog.daemon = True
        try:
            watchdog.start()
            if reply := self._exchange([self.lag_ms, arguments]):
                pid, code, stdout, stderr = json.loads(reply)
                self._wait_for_turns({pid, self._console.pid})  # They differ in a venv on Windows.
        finally:
            watchdog.cancel()
        if clock.monotonic_ms() >= deadline_ms:
            raise SomaError(f"{step} did not finish within {TIMEOUT_S} s")
        if not reply:
            log = self._log_path.read_text(encoding="utf-8", errors="replace")
            raise SomaError(f"{step} failed: {log.strip() or 'its process was killed'}")
        if code:
            raise SomaError(f"{step} failed: {(stderr or stdout).strip()}")
        return str(stdout).rstrip()

    def query(self, *arguments: str) -> Any:
        """Run a `peer` command, and return its JSON output."""
        return json.loads(self.run(*arguments, "--json"))

    def power_off(self) -> None:
        """Kill all of the machine's processes, without letting them clean up."""
        self._kill_processes()
        with self._command_lock, suppress(OSError), self._console:  # This closes the pipes.
            pass

    def _exchange(self, request: object) -> bytes:
        """Return the console's reply, or nothing if it has ended."""
        requests, replies = self._console.stdin, self._console.stdout
        assert requests is not None
        assert replies is not None
        with self._command_lock, suppress(OSError, ValueError):
            requests.write(f"{json.dumps(request)}\n".encode())
            requests.flush()
            return replies.readline()
        return b""

    def _wait_for_turns(self, console_pids: set[int]) -> None:
        while pids := self._find_pids() - console_pids:
            while any(read_variable(pid, "PEER_HOME") == str(self.home) for pid in pids):
                sleep_ms(_POLL_MS)

    def _kill_processes(self) -> None:
        self._console.kill()
        while pids := self._find_pids():
            for pid in pids:
                signal_process(pid, KILL)
            sleep_ms(_POLL_MS)

    def _find_pids(self) -> set[int]:
        # One search can miss both a turn that ends and the next one that it starts.
        return {
            pid for _ in range(2) for pid in find_processes_by_variable("PEER_HOME", str(self.home))
        }
