"""Run the demo's commands as real processes, apart from the user's own home and schedules."""

from __future__ import annotations

import json
import os
import site
import subprocess
from pathlib import Path
from typing import Any

from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.clock import sleep_ms
from peer.home.version import PEER_COMMAND
from peer.platform.processes import KILL, find_processes_by_variable, signal_process
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError

OUTPUT_WIDTH = 78  # The narrator indents the output.
TIMEOUT_S = 300  # Catches hangs only.
_EXIT_WAIT_MS = 200
# Such variables would tie the demo to the user's own peer, repository or agent session.
_IGNORED_PREFIXES = ("PEER_", "GIT_", "XDG_", *map(str.upper, PROGRAM_NAMES))
# `peer agent add` installs a scheduled job if it can, so failing programs hide the schedulers.
_SCHEDULER_STUBS = {
    **dict.fromkeys(("crontab", "systemctl", "launchctl"), "#!/bin/sh\nexit 1\n"),
    "schtasks.bat": "@exit /b 1\n",
}


class Machine:
    """A directory that stands for a user's account on one computer.

    Its methods raise `SomaError` if a command fails or hangs.

    Attributes:
        directory: The account's `HOME`, in which its commands run.
        home: Its `PEER_HOME`.
    """

    def __init__(self, directory: Path) -> None:
        """Create the directory."""
        self.directory = directory
        self.home = directory / "home"
        stubs = directory / "bin"
        stubs.mkdir(parents=True)
        for name, script in _SCHEDULER_STUBS.items():
            (stubs / name).write_text(script, encoding="utf-8")
            (stubs / name).chmod(0o755)
        self._processes: list[subprocess.Popen[str]] = []
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(_IGNORED_PREFIXES) and not name.upper().endswith("_PROXY")
        }
        self._environment |= {
            "HOME": str(directory),
            "USERPROFILE": str(directory),
            "PEER_HOME": str(self.home),
            "PATH": os.pathsep.join([str(stubs), *os.get_exec_path()]),
            "PYTHONUSERBASE": site.getuserbase(),  # `peer` may be installed in the user's home.
            "NO_COLOR": "1",
            "COLUMNS": str(OUTPUT_WIDTH),
            "PEER_MEMORY_INJECT": "words",
        }

    def _start(self, *arguments: str, **options: Any) -> subprocess.Popen[str]:
        pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen(
            [*PEER_COMMAND, *arguments],
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            encoding="utf-8",
            errors="replace",
            **(pipes | options),
        )
        self._processes.append(process)
        return process

    def start_service(self) -> None:
        """Start `peer run`, which ticks as soon as anything arrives, until `power_off`."""
        with (self.directory / "service.log").open("a", encoding="utf-8") as log:
            self._start("run", stdout=log, stderr=log)

    def run(self, *arguments: str) -> str:
        """Run a `peer` command, and return its standard output."""
        process = self._start(*arguments)
        step = f"the demo's command `peer {join_command(arguments)}`"
        try:
            stdout, stderr = process.communicate(timeout=TIMEOUT_S)
        except subprocess.TimeoutExpired as error:
            raise SomaError(f"{step} did not finish within {TIMEOUT_S} s") from error
        if process.returncode:
            raise SomaError(f"{step} failed: {(stderr or stdout).strip()}")
        return stdout.rstrip()

    def query(self, *arguments: str) -> Any:
        """Run a `peer` command, and return its JSON output."""
        return json.loads(self.run(*arguments, "--json"))

    def power_off(self) -> None:
        """Kill all of the machine's processes, without letting them clean up."""
        for process in self._processes:
            process.kill()
        while pids := find_processes_by_variable("PEER_HOME", str(self.home)):
            for pid in pids:
                signal_process(pid, KILL)
            sleep_ms(_EXIT_WAIT_MS)
        for process in self._processes:
            with process:  # This closes the pipes, and waits for the exit.
                pass
