"""A real network in a temporary directory, and helpers that send messages through it."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from peer.bus.mail.send import send_items
from peer.home import keys
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import open_share
from peer.home.storage.paths import select_identity
from peer.membership.join import join_network
from peer.membership.stewards.admission import (
    admit_peer,
    apply_card,
    fetch_applicant_card,
    sign_member_changes,
)
from peer.membership.stewards.create_network import create_network
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from peer.membership.stewards.store import FolderArchive
from peer.service.tick.phases import run_tick
from soma_protocol.messages import Note

KIBIBYTE = 1024
TMPFS = "/dev/shm"  # Linux mounts a memory-backed file system here.


class Network:
    """A home that holds all peers and the steward, and their shared folder."""

    def __init__(
        self,
        folder: str,
        names: Sequence[str],
        cluster: str = "lab",
        share: str | None = None,
        *,
        encrypted: bool = True,
    ) -> None:
        """Create the network in `folder`; `share` overrides the shared folder's location."""
        self.home = os.path.join(folder, "home")
        self.share = share or os.path.join(folder, "share")
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        create_network(
            self.home,
            self.share,
            cluster,
            "kay",
            None,
            self.clock,
            self.entropy,
            encrypted=encrypted,
        )
        steward_folder, identity = select_identity(self.home, "stewards", None, None)
        steward_share = open_share(self.share, identity.name)
        self.signing = SigningSession(
            self.home,
            identity,
            FolderArchive(steward_folder),
            steward_share,
            self.clock,
            lambda: keys.load_key(steward_folder),
            self.entropy,
        )
        for name in names:
            join_network(self.home, self.share, name, None, self.clock, self.entropy)
            admit_peer(self.signing, name, None, reuse=False, confirm=lambda _: False)
        self.peers = {name: self._open(name) for name in names}
        # Two rounds of ticks let every peer read every other peer's heartbeat.
        for peer in [*self.peers.values()] * 2:
            run_tick(peer)

    def _open(self, name: str) -> LocalPeer:
        return open_peer(*select_identity(self.home, "peers", name, None))

    def add_machines(self, count: int) -> None:
        """Add peers that have homes of their own, in one roster, and tick each of them once."""
        homes = {f"machine{number}": f"{self.home}{number}" for number in range(count)}
        members = {}
        for name, home in homes.items():
            join_network(home, self.share, name, None, self.clock, self.entropy)
            members[name] = apply_card(None, fetch_applicant_card(self.signing, name), None)
        current, draft = get_roster_and_draft(self.signing, self.signing.load_catalog())
        sign_member_changes(self.signing, current, draft, members)
        for name, home in homes.items():
            self.peers[name] = open_peer(*select_identity(home, "peers", name, None))
            run_tick(self.peers[name])

    def close(self) -> None:
        """Close the peers' databases."""
        for peer in self.peers.values():
            peer.home.close()


@contextmanager
def temporary_network(
    names: Sequence[str], parent: str | None = None, cluster: str = "lab"
) -> Iterator[Network]:
    """Yield a network in a temporary directory under `parent`, and delete it afterwards."""
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=parent) as folder:
        network = Network(folder, names, cluster)
        try:
            yield network
        finally:
            network.close()


def find_tmpfs() -> str | None:
    """Return a directory on a memory-backed file system, or None if there is none."""
    return TMPFS if os.access(TMPFS, os.W_OK) else None


def make_notes(count: int, size: int = KIBIBYTE) -> list[Note]:
    """Return `count` distinct notes of `size` ASCII characters each."""
    return [Note(text=f"{number:08} ".ljust(size, "x")) for number in range(count)]


def deliver(author: LocalPeer, recipient: LocalPeer, bodies: Sequence[Note]) -> None:
    """Send messages and check that they were written to the shared folder."""
    sent = send_items(author, [recipient.name], bodies)
    if sent.state != "delivered":
        raise RuntimeError(f"{len(bodies)} messages were {sent.state}, not delivered")


def receive(recipient: LocalPeer, count: int) -> None:
    """Run one tick and check that it receives and processes exactly `count` messages."""
    report = run_tick(recipient)
    if (report.received, report.processed) != (count, count):
        raise RuntimeError(
            f"expected {count} messages, but received {report.received} and processed "
            f"{report.processed}"
        )
