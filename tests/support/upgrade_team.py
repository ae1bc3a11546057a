"""A cluster that the real version 0.2.0 has created, on machines that tests upgrade one by one."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.peer_cli import Argument, CliResult, PeerCli
from tests.support.polling import wait_until


@dataclass
class Machine(PeerCli):
    """One home, whose commands run with version 0.2.0 until `upgrade` is called."""

    name: str = ""
    python: str = ""

    @property
    def home(self) -> Path:
        return self.base / self.name

    def build_argv(self, *args: Argument) -> list[Argument]:
        return [self.python, "-m", "peer", *args]

    def upgrade(self) -> None:
        """Run all further commands with the current version."""
        self.python = sys.executable
        self.warm = True
        del self.env["PYTHONPATH"]

    def execute(self, command: str, code: int = 0) -> CliResult:
        """Run a command line and assert its exit code."""
        return self(*shlex.split(command), code=code)

    def query(self, command: str) -> Any:
        """Run a command line and return its JSON output."""
        return self.execute(f"{command} --json").json

    def wait_for_state(self, task_id: str, state: str, *others: Machine) -> None:
        """Tick this machine and some others until a task is in a state."""

        def has_state() -> bool:
            tick_machines(*others, self)
            return bool(self.query(f"task show {task_id}")["state"] == state)

        wait_until(has_state, state)


class Team:
    """The steward kay, and the members core and scout. Only kay and core are in the squad dev."""

    def __init__(self, base: Path, old_python: Path) -> None:
        self.base = base
        self._old_python = old_python
        self.kay = self.add_machine("kay")
        self.core = self.add_machine("core")
        self.scout = self.add_machine("scout")

    def add_machine(self, name: str) -> Machine:
        """Return a machine that has version 0.2.0."""
        env = {"PYTHONPATH": ""}  # By default it names the current version.
        return Machine(self.base, env, warm=False, name=name, python=str(self._old_python))

    def create(self) -> None:
        """Create the cluster with version 0.2.0."""
        self.kay.execute("network create share --cluster lab --steward kay --no-passphrase")
        self.admit(self.core)
        self.admit(self.scout)
        self.kay.execute("squad add dev kay core")
        tick_machines(self.kay, self.scout, self.core, self.kay)

    def admit(self, machine: Machine) -> None:
        """Let a machine join, without a tick."""
        fingerprint = machine.query(f"join share --name {machine.name}")["fingerprint"]
        self.kay.execute(f"admit {machine.name} --fingerprint {fingerprint}")

    def copy_to(self, base: Path) -> Team:
        """Return an independent copy of the homes and the shared folder."""
        shutil.copytree(self.base, base, dirs_exist_ok=True)
        for file in base.glob("*/*/*/identity.json"):
            file.write_bytes(file.read_bytes().replace(os.fsencode(self.base), os.fsencode(base)))
        return Team(base, self._old_python)


def tick_machines(*machines: Machine) -> None:
    """Tick the machines in order, and assert that none rejects a file."""
    for machine in machines:
        assert machine.query("tick")["quarantined"] == 0


def assert_mail_is_exchanged(first: Machine, second: Machine) -> None:
    """Assert that a message and its reply arrive."""
    [message_id] = first.query(f"send {second.name} ping")["ids"]
    tick_machines(second)
    [reply_id] = second.query(f"reply {message_id} pong")["ids"]
    assert reply_id in [message["id"] for message in first.query("inbox")]
