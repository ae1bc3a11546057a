"""A laptop and a server that are set up and used only through commands that a user would type.

Each machine is an account with its own `HOME` and no `PEER_` variable. `peer run` stands in for
the system's scheduler, which tests must not change. Agents are shell scripts.
"""

from __future__ import annotations

import re
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import open_home_in
from peer.home.storage.paths import read_identity
from tests.support import homes
from tests.support.bots.server import LocalServer
from tests.support.daemon_process import DaemonProcess
from tests.support.peer_cli import PeerCli
from tests.support.polling import WAIT_TIMEOUT_S, wait_until
from tests.support.processes import end_processes, find_processes
from tests.support.repositories import run_git


class Account(PeerCli):
    """A user account whose commands run in its directory `shop`."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        super().__init__(directory / "shop", {"HOME": str(directory), "LOGNAME": "kay"})
        self.directory = directory
        self._cleanup = cleanup
        self.base.mkdir(parents=True)
        (directory / ".gitconfig").write_text("[user]\nname = kay\nemail = kay@example.org\n")
        cleanup.callback(self.power_off)

    @property
    def environment(self) -> dict[str, str]:
        variables = super().environment
        return {name: value for name, value in variables.items() if not name.startswith("PEER_")}

    def start_daemon(self, *, is_forked: bool = True) -> None:
        daemon = DaemonProcess(self, is_forked=is_forked)
        self._cleanup.callback(daemon.stop)
        daemon.wait_until_ready()

    def power_off(self) -> None:
        """Kill all processes that were started with this account's environment."""
        end_processes(lambda: find_processes(HOME=self.directory))

    def open_agent(self, name: str) -> LocalPeer:
        """Return one of the account's agents, which stays open until the test ends."""
        [folder] = map(str, self.directory.glob(f"**/peers/{name}.*"))
        agent = open_peer(folder, read_identity(folder))
        self._cleanup.callback(agent.home.close)
        return agent

    def install_agent(self, script: str, *, sandbox: str = "off") -> None:
        """Run tasks with a script, which gets the prompt as `$1` and the account as `$ACCOUNT`."""
        path = self.directory / "agent.sh"
        path.write_text(f"ACCOUNT='{self.directory}'\n{script}\n")
        self("config", "set", "engines.script", f"sh {path}")
        self("config", "set", "work.normal", "script")
        self("config", "set", "work.sandbox", sandbox)

    def create_repository(self) -> None:
        """Commit a project whose check fails if a text file contains BROKEN."""
        (self.base / "list.txt").write_text("first\n")
        (self.base / ".peer.toml").write_text('check = "! grep BROKEN *.txt"\n')
        (self.base / ".gitignore").write_text("run-*/\n")  # The output of `DaemonProcess`.
        run_git(self.base, "init", "--initial-branch=main")
        run_git(self.base, "add", ".")
        run_git(self.base, "commit", "--message=Start")

    def submit(self, *arguments: str) -> str:
        """Run `peer do`, and return the task's ID."""
        return str(self("do", *arguments, "--json").json["id"])

    def show_task(self, task_id: str) -> Any:
        """Return a task's details, or an empty dictionary if the task has not arrived here."""
        result = self.run(["task", "show", task_id, "--json"])
        return {} if result.exit_code == 3 else result.json

    def wait_for_state(self, task_id: str, state: str) -> Any:
        """Return a task's details once it has reached a state."""
        return wait_until(
            lambda: self.show_task(task_id), satisfies=lambda task: task.get("state") == state
        )

    def wait_for_rows(self, *arguments: str) -> Any:
        """Repeat a command until it lists something, and return that list."""
        return wait_until(lambda: self(*arguments, "--json").json)

    def wait_for_insight(self, query: str) -> None:
        """Repeat a search until it finds something."""
        wait_until(lambda: self("knowledge", "search", query, "--json").json["hits"])


def add_agent(account: Account, name: str, *options: str, **files: str) -> Path:
    directory = account.directory / name
    directory.mkdir()
    for file_name, text in files.items():
        (directory / file_name.replace("_", ".")).write_text(text)
    account("agent", "add", name, str(directory), *options, "--yes")
    return directory


def pair_phone(machine: Account, phone: LocalServer) -> None:
    """Connect a machine to a stand-in for a chat service, with the code that it prints."""
    service, log = phone.account.service, machine.base / "pairing"
    (machine.base / "token").write_text(phone.account.token)
    machine("config", "set", f"{service}.url", phone.account.url)
    with log.open("w") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        process = machine.start("channel", "add", service, "--file", "token", **streams)
    phone.type(wait_until(lambda: re.findall(r"pair-\w+", log.read_text()), log.read_text)[0])
    assert process.wait(WAIT_TIMEOUT_S) == 0, log.read_text()


def make_routine_due(machine: Account, agent: str, routine: str) -> None:
    """Move a routine's next slot into the past, since real processes use the real clock."""
    [folder] = machine.directory.glob(f"**/peers/{agent}.*")
    with closing(open_home_in(str(folder))) as home:
        homes.make_routine_due(home, routine)
