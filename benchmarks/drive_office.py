"""A network on a slow drive, whose machines run real `peer` processes.

The steward's laptop has five agents and a server has one. Each of the two has its own mount of the
drive. The other members use the folder behind the drive, so their operations are not counted. No
machine has a scheduled job, and the schedulers are stubs.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from peer.bus.delivery.write_heartbeat import publish_current_heartbeat
from peer.home import keys
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.local_peer import open_peer
from peer.home.shared_folder import open_share
from peer.home.storage.paths import select_identity
from peer.membership.join import join_network
from peer.membership.stewards.admission import apply_card, fetch_applicant_card, sign_member_changes
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from peer.membership.stewards.store import FolderArchive
from peer.trust.governance.refresh import refresh_documents
from tests.drives.slow_drive import SlowDrive, mount_slow_drive
from tests.support.harness.process_tags import create_tag, use_tag
from tests.support.processes import ChildProcess, end_processes, list_tagged_processes

OWNER = "owner"
LAPTOP = "laptop"
SERVER = "server"
LAPTOP_AGENTS = tuple(f"agent{number}" for number in range(5))
SERVER_AGENT = "remote"
ANSWER = "pong"
MEMBERS = 20  # Without the laptop's peers, but with the server and its agent.
_PEER = os.path.join(os.path.dirname(sys.executable), "peer")
_COMMAND_TIMEOUT_S = 120
_SERVICE_START_S = 3
_QUIET_S = 3
_QUIET_TIMEOUT_S = 25


class Office:
    """The machines of the network and their drives. `close` ends and unmounts everything.

    Attributes:
        top: The directory that holds the homes, the mounts and `disk`.
        disk: The network's folder as the file server sees it.
        mount_points: The network's folder as the laptop and the server see it.
        drives: The mount of each of these two machines.
        services: The running service of each machine that has one.
    """

    def __init__(self, top: Path) -> None:
        self.top = top
        self.disk = top / "disk"
        self.mount_points = {LAPTOP: top / "net", SERVER: top / "net2"}
        self.drives: dict[str, SlowDrive] = {}
        self.services: dict[str, ChildProcess] = {}
        self._member_names = [f"member{number}" for number in range(MEMBERS - 2)]
        self._tag = create_tag()
        self._undo = ExitStack()

    def build(self) -> None:
        """Create the network, mount it twice without a delay, and add the agents and members."""
        (self.top / "bin").mkdir()
        for name, exit_code in (("crontab", 0), ("systemctl", 1)):
            (self.top / "bin" / name).write_text(f"#!/bin/sh\nexit {exit_code}\n")
            (self.top / "bin" / name).chmod(0o755)
        folder = self.mount_points[LAPTOP]
        self.run("init", str(folder), "--cluster", "lab", "--no-passphrase", "--every", "never")
        folder.rename(self.disk)
        for machine, mount_point in self.mount_points.items():
            mount_point.mkdir()
            drive = mount_slow_drive(self.disk, mount_point)
            self.drives[machine] = self._undo.enter_context(drive)
        self._undo.callback(end_processes, lambda: list_tagged_processes({self._tag}))
        for name in LAPTOP_AGENTS:
            self._add_agent(name, LAPTOP)
        self._add_server()
        for name in self._member_names:
            self._add_member(name)
        self.catch_up()

    def close(self) -> None:
        """End all processes, and then unmount the drives."""
        self._undo.close()

    def _add_agent(self, name: str, machine: str) -> None:
        (self.top / name).mkdir()
        options = ("--role", "Helps", "--run", f"echo {ANSWER}", "--yes")
        self.run("agent", "add", name, str(self.top / name), *options, machine=machine)

    def _add_server(self) -> None:
        code = json.loads(self.run("member", "invite", SERVER, "--mine", "--json"))["code"]
        folder = str(self.mount_points[SERVER])
        self.run("join", folder, "--code", code, "--every", "never", machine=SERVER, check=False)
        for machine in (LAPTOP, SERVER) * 2:
            self.run("tick", machine=machine, check=False)
        self._add_agent(SERVER_AGENT, SERVER)
        self.run("member", "admit", SERVER_AGENT)

    def _add_member(self, name: str) -> None:
        card = json.loads(self.run("join", str(self.disk), "--name", name, "--json", machine=name))
        self.run("member", "admit", name, "--fingerprint", card["fingerprint"])
        self.run("tick", machine=name)

    def grow_to(self, members: int) -> None:
        """Add members in a single roster, because a roster for each would take too long."""
        clock = SystemClock()
        entropy = SystemEntropy()
        share = str(self.disk)
        names = [f"member{number}" for number in range(len(self._member_names), members - 2)]
        home = str(self.top / LAPTOP / "peer")
        folder, identity = select_identity(home, "stewards", None, None)
        signing = SigningSession(
            home,
            identity,
            FolderArchive(folder),
            open_share(share, identity.name),
            clock,
            lambda: keys.load_key(folder),
            entropy,
        )
        cards = {}
        for name in names:
            join_network(str(self.top / name), share, name, None, clock, entropy)
            cards[name] = apply_card(None, fetch_applicant_card(signing, name), None)
        current, draft = get_roster_and_draft(signing, signing.load_catalog())
        sign_member_changes(signing, current, draft, cards)
        for name in names:
            peer = open_peer(*select_identity(str(self.top / name), "peers", name, None))
            with closing(peer.home):
                refresh_documents(peer)
                publish_current_heartbeat(peer, halted=False)
        self._member_names += names

    def _prepare_environment(self, machine: str) -> dict[str, str]:
        account = self.top / machine
        account.mkdir(exist_ok=True)
        return {
            "PATH": f"{self.top / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(account),
            "PEER_HOME": str(account / "peer"),
            "USER": OWNER,
            "LANG": "C.UTF-8",
        }

    def run(self, *arguments: str, machine: str = LAPTOP, check: bool = True) -> str:
        """Run a `peer` command on a machine, and return its standard output.

        Raises:
            RuntimeError: The command failed, and `check` is set.
        """
        with use_tag(self._tag):
            result = subprocess.run(
                [_PEER, *arguments],
                env=self._prepare_environment(machine),
                cwd=self.top,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=_COMMAND_TIMEOUT_S,
            )
        if check and result.returncode:
            raise RuntimeError(f"`peer {shlex.join(arguments)}` failed: {result.stderr.strip()}")
        return result.stdout

    def ask(self, agent: str) -> None:
        """Send a question from the laptop, and check that the agent answers it."""
        question = f"ping {time.time()}"
        if ANSWER not in self.run("send", agent, question, "--wait", "answer", "--timeout", "90"):
            raise RuntimeError(f"{agent} did not answer")

    def catch_up(self) -> None:
        """Tick the laptop and the server twice, so that each has seen the other's response."""
        for machine in (LAPTOP, SERVER) * 2:
            self.run("tick", "--all", machine=machine)

    def renew_heartbeats(self) -> None:
        """Replace the members' heartbeats with copies, as they would write new ones meanwhile."""
        for heartbeat in self.disk.glob("peers/member*/heartbeat.json"):
            copy = heartbeat.with_name(".copy")
            shutil.copy(heartbeat, copy)
            copy.replace(heartbeat)

    def serve(self, *machines: str) -> None:
        """Run the service on exactly these machines, and let each new one settle."""
        for machine in self.services.keys() - machines:
            service = self.services.pop(machine)
            service.terminate()
            service.wait(_COMMAND_TIMEOUT_S)
        for machine in machines - self.services.keys():
            service = ChildProcess(
                [_PEER, "run"],
                env=self._prepare_environment(machine),
                cwd=self.top,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
            self.services[machine] = self._undo.enter_context(service)
            time.sleep(_SERVICE_START_S)
            self.wait_for_quiet()

    @contextmanager
    def delay(self, delay_s: float) -> Iterator[None]:
        """Delay each operation of both drives within the block."""
        for drive in self.drives.values():
            drive.delay_s = delay_s
        try:
            yield
        finally:
            for drive in self.drives.values():
                drive.delay_s = 0

    def count_operations(self) -> int:
        """Return the operations of both drives so far."""
        return sum(drive.operations for drive in self.drives.values())

    def wait_for_quiet(self) -> int:
        """Wait until nothing has been written for three seconds, or give up after 25.

        Returns:
            The count of operations at the last write, or at the start if there was none. It leaves
            out the polls of a service that has nothing more to do.
        """
        operations = self.count_operations()
        quiet_since = time.monotonic()
        deadline = quiet_since + _QUIET_TIMEOUT_S
        while time.monotonic() < min(quiet_since + _QUIET_S, deadline):
            time.sleep(0.02)
            changed_at = max(drive.changed_at for drive in self.drives.values())
            if changed_at > quiet_since:
                operations = self.count_operations()
                quiet_since = changed_at
        return operations
