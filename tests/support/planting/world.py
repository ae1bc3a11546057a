"""A machine with a user's peer and an agent, and a peer of each kind of party around it."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.runner.launcher import start_turn
from peer.home.agent_facts import HOST_FILE
from peer.home.clock import SystemClock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import open_share
from peer.home.storage import state_keys
from peer.home.storage.paths import select_identity
from peer.membership.join import join_network
from peer.trust.policy import Party
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import (
    AGENT_ROLE_PREFIX,
    COORDINATOR_ROLE_PREFIX,
    OWNER_ROLE,
)
from tests.support import fork_server, homes
from tests.support.links import add_bridge
from tests.support.network import Network, SeededEntropy
from tests.support.peer_cli import PeerCli

USER = "core"
AGENT = "helper"
_ROLES = {
    USER: (OWNER_ROLE, f"squad/{USER}", "squad/team", COORDINATOR_ROLE_PREFIX + "team"),
    AGENT: (AGENT_ROLE_PREFIX + USER,),
    "laptop": (f"squad/{USER}",),
    "scribe": (AGENT_ROLE_PREFIX + "laptop",),
    "mate": ("squad/team",),
    "guest": (),
}


class World(Network):
    """A network in a real folder. Only `USER` and `AGENT` have a home on disk.

    Attributes:
        cli: Runs commands in that home.
        far: A linked cluster.
        authors: A peer of each party.
        parents: The id of an item of the user, by its kind.
        processes: The arguments and options of each process that would have started.
        versions: The name and each content of every file in the shared folder.
    """

    def __init__(self, base: Path, patch: pytest.MonkeyPatch) -> None:
        self.cli = PeerCli(base)
        self.processes: list[str] = []
        self.versions = set[bytes]()
        self._forgeries = set[Path]()
        self.parents: dict[str, str] = {}
        super().__init__(())
        for method in ("wall_ms", "monotonic_ms", "boot_id"):
            patch.setattr(SystemClock, method, staticmethod(getattr(self.clock, method)))
        recorder = type("Popen", (subprocess.Popen,), {"__new__": self._record_process})
        patch.setattr(subprocess, "Popen", recorder)
        patch.setattr(fork_server, "start_process", self._record_process)
        for name in _ROLES:
            _ = self._join(name) if name in (USER, AGENT) else self.add_peer(name)
        self.roles = dict(_ROLES)
        self.sign_roster({name: {peer.signer.key: "active"} for name, peer in self.peers.items()})
        self.far = Network(("ada",), cluster="far", seed=1)
        self.far.clock = self.far.signing.clock = self.clock
        add_bridge(self, self.far)
        self.authors = {
            Party.OWN_MACHINE: self.peers["laptop"],
            Party.OWN_AGENT: self.peers["scribe"],
            Party.TEAMMATE: self.peers["mate"],
            Party.GUEST: self.peers["guest"],
            Party.LINKED: self.far.peers["ada"],
        }
        self.sync(*self.peers, rounds=2)

    @property
    def user(self) -> LocalPeer:
        """The user's peer."""
        return self.peers[USER]

    def sync(self, *names: str, rounds: int = 1) -> None:
        """Tick some peers and the linked cluster, and record the shared folder."""
        for _ in range(rounds):
            self.clock.advance(60_000)
            for name in self.far.peers if "to-far" in names else ():
                self.far.tick(name)
            for name in names:
                self.tick_on_current_share(name)
                start_turn(self.peers[name])
        self.record_folder()

    def write_in_clear(self, path: str, data: bytes) -> None:
        """Write a public or an unencrypted file, which therefore stays out of `versions`."""
        self._forgeries.add(self.cli.share / path)
        self.memory.write(path, data)

    def record_folder(self) -> None:
        """Add the present files of the shared folder to `versions`."""
        for path in set(self.cli.share.rglob("*")) - self._forgeries:
            self.versions.add(bytes(path) + b"\n" + (path.read_bytes() if path.is_file() else b""))

    def _create_network(self) -> None:
        self.cli.share.mkdir()
        self.memory = open_share(str(self.cli.share), "kay")  # type: ignore[assignment]
        super()._create_network()

    def _join(self, name: str) -> LocalPeer:
        home, share = str(self.cli.home), str(self.cli.share)
        join_network(home, share, name, None, self.clock, SeededEntropy(name))
        folder, identity = select_identity(home, "peers", name, None)
        if name == AGENT:
            Path(folder, HOST_FILE).write_text(Path(self.user.folder or "").name, encoding="utf-8")
        peer = self.peers[name] = open_peer(folder, identity, clock=self.clock)
        self.encryption[peer.signer.key] = derive_decryption_key(peer.signer).key
        if name == AGENT:
            directory = self.cli.base / AGENT
            directory.mkdir()
            with peer.home.transaction():
                config = AgentConfig(directory=str(directory), command="cat", accept_from=("all",))
                save_agent_config(peer.home, config)
                homes.set_value(peer.home, state_keys.AGENT_ADDED_AT, self.clock.wall_ms())
        return peer

    def _record_process(self, *args: Any, **options: Any) -> Mock:
        self.processes.append(repr((args, options)))
        if "peer.agents.runner" not in self.processes[-1]:
            raise FileNotFoundError(2, "no program starts in this test")
        return Mock()  # The turn stays open, so that its tools can be called.


@contextmanager
def open_world(base: Path) -> Iterator[World]:
    """Yield a world in which time stands still between rounds, and no process starts."""
    with pytest.MonkeyPatch.context() as patch:
        world = World(base, patch)
        try:
            yield world
        finally:
            for name in (USER, AGENT):
                world.peers[name].home.close()
