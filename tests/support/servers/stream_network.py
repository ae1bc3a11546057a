"""A test network with real homes on a NATS server."""

from __future__ import annotations

from dataclasses import dataclass

from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from tests.support.network import FolderNetwork, SeededEntropy


@dataclass
class StreamNetwork(FolderNetwork):
    """A test network that uses a NATS stream instead of a folder."""

    url: str = ""

    @property
    def share(self) -> str:
        return self.url

    def join_and_admit(self, name: str) -> None:
        join_network(self.home, self.share, name, None, self.clock, SeededEntropy(name))
        admit_peer(self.signing(), name, None, reuse=False, confirm=lambda shown: False)
        self.open(name)
