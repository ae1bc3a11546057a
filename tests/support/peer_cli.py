"""Somebody who types commands: whole processes with a home and a share of their own.

`Typist` runs `python -m peer …` and says what came back; `settled` makes it a network of three
admitted peers that have heard of each other, copied from one that is made once.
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
from typing import Any

from peer.core import keys
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.context import open_peer
from peer.core.shared_folder import open_share
from peer.membership.join import join_network
from peer.stewards.admission import admit_peer
from peer.stewards.create_network import create_network
from peer.stewards.keyring import back_up_steward
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from peer.tick.phases import run_tick
from tests.support import fork_server

ROOT = Path(__file__).resolve().parents[2]
NAMES = ("core", "librarian", "scout")
Argument = str | bytes


@dataclass(frozen=True)
class CliResult:
    """What a command came back with."""

    exit_code: int
    stdout: str
    stderr: str

    @property
    def json(self) -> Any:
        """Its one JSON document."""
        return json.loads(self.stdout)


@dataclass
class PeerCli:
    """`base/home` and `base/share` unless `env` says otherwise.

    `warm`: each command is forked from a process that has imported everything (`warm.py`).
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
        """What a process of this person sees."""
        mine = {
            "PEER_HOME": str(self.home),
            "COLUMNS": "100",
        }
        return {**os.environ, **fork_server.get_environment(), **mine, **self.env}

    def __call__(
        self, *args: Argument, code: int = 0, stdin: str = "", env: dict[str, str] | None = None
    ) -> CliResult:
        """Run `peer words…`; it must exit with `code`, without a trace, and say so in one line."""
        said = self.run(args, stdin=stdin, env=env)
        assert "Traceback" not in said.stderr, said.stderr
        assert said.exit_code == code, said
        if code in (2, 3, 4, 5) and "doctor" not in args:
            assert said.stderr.startswith("peer: "), said.stderr
            assert said.stderr.count("\n") == 1 or "--all" in args, said.stderr
        return said

    def run(
        self, args: Sequence[Argument], stdin: str = "", env: dict[str, str] | None = None
    ) -> CliResult:
        """The same without any expectation."""
        all_ = {**self.environment, **(env or {})}
        if self.warm and fork_server.can_fork(all_):
            code, out, err = fork_server.run_command(args, stdin.encode(), all_, self.base, 100)
            return CliResult(code, out.decode(), err.decode())
        done = subprocess.run(
            self.build_argv(*args),
            input=stdin.encode(),
            capture_output=True,
            env=all_,
            cwd=self.base,
            timeout=100,
        )
        return CliResult(done.returncode, done.stdout.decode(), done.stderr.decode())

    def build_argv(self, *args: Argument) -> list[Argument]:
        """The command line of a process."""
        return [sys.executable, "-m", "peer", *args]

    def tick_all(self, times: int = 1) -> None:
        """Everybody ticks, in this process: what `tick` prints is tested elsewhere."""
        for _ in range(times):
            for name in NAMES:
                peer = open_peer(*select_identity(str(self.home), "peers", name, None))
                run_tick(peer)
                peer.home.close()

    def add_steward_mailbox(self) -> None:
        """The steward kay gets one."""
        self("join", str(self.share), "--name", "kay")
        self("admit", "kay", "--steward")
        self("tick", "--as", "kay")

    def get_peer_dir(self, name: str) -> Path:
        """The directory of an identity."""
        return Path(select_identity(str(self.home), "peers", name, None)[0])


def run_on_terminal(peer: PeerCli, args: list[str], columns: int) -> str:
    """What a command writes to a terminal of so many columns, without its own colours."""
    near, far = os.openpty()
    with subprocess.Popen(
        peer.build_argv(*args),
        stdout=far,
        stderr=subprocess.PIPE,
        cwd=peer.base,
        env={**peer.environment, "COLUMNS": str(columns), "NO_COLOR": "1"},
    ) as process:
        os.close(far)
        said = b""
        while part := _read_terminal(near):
            said += part
        assert process.wait(60) == 0
    os.close(near)
    return said.decode().replace("\r\n", "\n")


def _read_terminal(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65_536)
    except OSError:  # Linux says so where the other end is closed
        return b""


def make_network(base: Path) -> PeerCli:
    """A typist with the network of `NAMES`, its steward's key unencrypted in the same home."""
    template = _build_template()
    for part in ("home", "share"):
        shutil.copytree(template / part, base / part)
    for file in (base / "home").glob("*/*/identity.json"):
        file.write_bytes(
            file.read_bytes().replace(bytes(template / "share"), bytes(base / "share"))
        )
    return PeerCli(base)


def _make_temp_dir(prefix: str) -> Path:
    """A temporary folder for as long as this process lives."""
    folder = tempfile.mkdtemp(prefix=prefix)
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder)


@lru_cache
def _build_template() -> Path:
    base = _make_temp_dir("typist-")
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
    back_up_steward(folder, identity, None)
    for name in NAMES:
        join_network(home, share, name, None, clock, entropy)
        admit_peer(signing, name, None, reuse=False, confirm=lambda shown: False)
    PeerCli(base).tick_all(2)
    return base
