"""A real network in a temporary folder: what the benchmarks work on, through the API of `peer`."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from peer.core import keys
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.context import Context, open_peer
from peer.core.shared_folder import open_share
from peer.mail.send import send_items
from peer.membership.join import join_network
from peer.stewards.admission import admit_peer
from peer.stewards.create_network import create_network
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from peer.tick.phases import run_tick
from soma_protocol.messages import Note

KIBIBYTE = 1024
MEMORY = "/dev/shm"  # where Linux keeps a folder in memory


class Network:
    """Homes and share below one folder; every peer and the steward live in one home."""

    def __init__(
        self, folder: str, names: Sequence[str], cluster: str = "lab", share: str | None = None
    ) -> None:
        """`share`: where it is, if not in the folder."""
        self.home = os.path.join(folder, "home")
        self.share = share or os.path.join(folder, "share")
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        create_network(self.home, self.share, cluster, "kay", None, self.clock, self.entropy)
        where, identity = select_identity(self.home, "stewards", None, None)
        opened = open_share(self.share, identity.name)
        self.signing = SigningSession(
            self.home,
            identity,
            FolderArchive(where),
            opened,
            self.clock,
            lambda: keys.load_key(where),
            self.entropy,
        )
        for name in names:
            join_network(self.home, self.share, name, None, self.clock, self.entropy)
            admit_peer(self.signing, name, None, reuse=False, confirm=lambda _: False)
        self.peers = {name: self._open(name) for name in names}
        for peer in [*self.peers.values()] * 2:  # the first to hear of all, the second to be heard
            run_tick(peer)

    def _open(self, name: str) -> Context:
        return open_peer(*select_identity(self.home, "peers", name, None))

    def close(self) -> None:
        """Let go of the databases."""
        for peer in self.peers.values():
            peer.home.close()


@contextmanager
def network(
    names: Sequence[str], within: str | None = None, cluster: str = "lab"
) -> Iterator[Network]:
    """A network that is gone afterwards; `within`: the folder to make its folder in."""
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=within) as folder:
        made = Network(folder, names, cluster)
        try:
            yield made
        finally:
            made.close()


def memory() -> str | None:
    """A folder of a memory-backed disk, or None where the system has none."""
    return MEMORY if os.access(MEMORY, os.W_OK) else None


def messages(count: int, size: int = KIBIBYTE) -> list[Note]:
    """Notes of `size` ASCII characters, no two alike."""
    return [Note(text=f"{number:08} ".ljust(size, "x")) for number in range(count)]


def deliver(author: Context, reader: Context, bodies: Sequence[Note]) -> None:
    """Send messages and check that all of them left the home."""
    sent = send_items(author, [reader.name], bodies)
    if sent.state != "delivered":
        raise RuntimeError(f"{len(bodies)} messages were {sent.state}, not delivered")


def receive(reader: Context, count: int) -> None:
    """One tick, which must act on exactly `count` messages."""
    report = run_tick(reader)
    if (report.received, report.processed) != (count, count):
        raise RuntimeError(
            f"{count} messages: {report.received} received, {report.processed} processed"
        )
