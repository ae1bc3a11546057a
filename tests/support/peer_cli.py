"""Run `peer` commands with a temporary home and shared folder.

`PeerCli` runs a command and returns its result. `make_network` also sets up three admitted peers
that have seen each other's heartbeats, by copying a template that is built once.
"""

from __future__ import annotations

import atexit
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from threading import current_thread, main_thread
from typing import Any

from peer.home import keys
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.local_peer import open_peer
from peer.home.shared_folder import open_share
from peer.home.storage.paths import select_identity
from peer.home.version import PEER_COMMAND
from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.create_network import create_network
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.service.tick.phases import run_tick
from tests.support import fork_server
from tests.support.harness import in_process
from tests.support.harness.tiers import is_unit_test_running
from tests.support.processes import ChildProcess

ROOT = Path(__file__).resolve().parents[2]
NAMES = ("core", "librarian", "scout")
Argument = str | bytes


@dataclass(frozen=True)
class CliResult:
    """The exit code and output of a command."""

    exit_code: int
    stdout: str
    stderr: str

    @property
    def json(self) -> Any:
        """The JSON document on stdout."""
        return json.loads(self.stdout)


@dataclass
class PeerCli:
    """A callable that runs `peer` commands and checks their exit codes.

    Attributes:
        base: The working directory. It contains `home` and `share`.
        env: Extra environment variables, which may override PEER_HOME.
        warm: Skip the import time. A unit test then runs commands in its own process, and any other
            test runs them through `fork_server`.
    """

    base: Path
    env: dict[str, str] = field(default_factory=dict)
    warm: bool = True

    @property
    def home(self) -> Path:
        return self.base / "home"

    @property
    def share(self) -> Path:
        return self.base / "share"

    @property
    def environment(self) -> dict[str, str]:
        """The environment of the commands."""
        defaults = {
            "PEER_HOME": str(self.home),
            "COLUMNS": "100",
        }
        return {**os.environ, **fork_server.get_overrides(), **defaults, **self.env}

    def __call__(
        self, *args: Argument, code: int = 0, stdin: str = "", env: dict[str, str] | None = None
    ) -> CliResult:
        """Run a command and assert its exit code, no traceback, and a one-line error."""
        result = self.run(args, stdin=stdin, env=env)
        assert "Traceback" not in result.stderr, result.stderr
        assert result.exit_code == code, result
        if code in (2, 3, 4, 5) and "doctor" not in args:
            assert result.stderr.startswith("peer: "), result.stderr
            assert result.stderr.count("\n") == 1 or "--all" in args, result.stderr
        return result

    def run(
        self, args: Sequence[Argument], stdin: str = "", env: dict[str, str] | None = None
    ) -> CliResult:
        """Run a command without checking its result."""
        full_env = {**self.environment, **(env or {})}
        if self.warm and is_unit_test_running() and current_thread() is main_thread():
            code, out, err = in_process.run_command(args, stdin.encode(), full_env, self.base)
            return CliResult(code, out.decode(), err.decode())
        if self.warm and fork_server.can_fork(full_env):
            code, out, err = fork_server.run_command(args, stdin.encode(), full_env, self.base, 100)
            return CliResult(code, out.decode(), err.decode())
        process = subprocess.run(
            self.build_argv(*args),
            input=stdin.encode(),
            capture_output=True,
            env=full_env,
            cwd=self.base,
            timeout=100,
        )
        return CliResult(process.returncode, process.stdout.decode(), process.stderr.decode())

    def start(self, *args: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start a command in its own process, with the options of `fork_server.start_process`."""
        options = {"env": self.environment, "cwd": self.base, **options}
        if self.warm:
            return fork_server.start_process([*PEER_COMMAND, *args], **options)
        return ChildProcess(self.build_argv(*args), **options)

    def build_argv(self, *args: Argument) -> list[Argument]:
        """Return the argument vector that runs `peer` with `args`."""
        return [sys.executable, "-m", "peer", *args]

    def tick_all(self, times: int = 1) -> None:
        """Tick every peer in `NAMES` in this process, `times` times over."""
        for _ in range(times):
            for name in NAMES:
                peer = open_peer(*select_identity(str(self.home), "peers", name, None))
                run_tick(peer)
                peer.home.close()

    def add_steward_mailbox(self) -> None:
        """Create and admit a mailbox for the steward kay."""
        self("join", str(self.share), "--name", "kay")
        self("member", "admit", "kay", "--steward")
        self("tick", "--as", "kay")

    def move_to_own_home(self, name: str) -> PeerCli:
        """Move a peer to another home, where only a squad makes it trusted, and return its CLI."""
        other = PeerCli(self.base / f"machine-{name}", {"PEER_NAME": name})
        (other.home / "peers").mkdir(parents=True)
        shutil.move(self.get_peer_dir(name), other.home / "peers")
        return other

    def get_peer_dir(self, name: str) -> Path:
        """Return the directory of the named peer in the home."""
        return Path(select_identity(str(self.home), "peers", name, None)[0])


def run_on_terminal(peer: PeerCli, args: list[str], columns: int) -> str:
    """Run a command on a pseudo-terminal of the given width and return its uncoloured output."""
    leader, follower = os.openpty()
    environment = peer.environment | {"COLUMNS": str(columns), "NO_COLOR": "1"}
    process = peer.start(*args, stdout=follower, stderr=subprocess.DEVNULL, env=environment)
    os.close(follower)
    captured = b""
    while chunk := _read_terminal(leader):
        captured += chunk
    assert process.wait(60) == 0
    os.close(leader)
    return captured.decode().replace("\r\n", "\n")


def _read_terminal(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65_536)
    except OSError:  # Linux raises EIO once the other end is closed.
        return b""


def make_network(base: Path) -> PeerCli:
    """Create a network of the peers in `NAMES` and an unencrypted steward key in one home."""
    template = _build_template()
    for part in ("home", "share"):
        shutil.copytree(template / part, base / part)
    for file in (base / "home").glob("*/*/identity.json"):
        file.write_bytes(
            file.read_bytes().replace(bytes(template / "share"), bytes(base / "share"))
        )
    return PeerCli(base)


def _make_temp_dir(prefix: str) -> Path:
    """Create a temporary directory that is removed when the process exits."""
    folder = tempfile.mkdtemp(prefix=prefix)
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder)


@lru_cache
def _build_template() -> Path:
    """Build the network that `make_network` copies."""
    base = _make_temp_dir("peer-cli-")
    home = str(base / "home")
    share = str(base / "share")
    clock = SystemClock()
    entropy = SystemEntropy()
    create_network(home, share, "lab", "kay", None, clock, entropy)
    folder, identity = select_identity(home, "stewards", None, None)
    signing = SigningSession(
        home=home,
        identity=identity,
        archive=FolderArchive(folder),
        clock=clock,
        entropy=entropy,
        share=open_share(share, "kay"),
        unlock=lambda: keys.load_key(folder),
    )
    keys.record_backup(folder, identity.key)
    for name in NAMES:
        join_network(home, share, name, None, clock, entropy)
        admit_peer(signing, name, None, reuse=False, confirm=lambda fingerprint: False)
    PeerCli(base).tick_all(2)
    return base
