"""Store the keys and routes of peers in other clusters in the key-value table.

Writes require a transaction.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage import state_keys
from peer.storage.key_value import KeyValueStore


class RemotePeer(NamedTuple):
    """A peer in another cluster, as of the latest mail received from it.

    Attributes:
        key: Its signing key.
        network: The root of trust that admitted that key.
        encryption: Its encryption key, or "" if it has none.
        bridge: The full address of the bridge that forwarded the mail.
    """

    key: str
    network: str
    encryption: str
    bridge: str


def load_remote_peer(state: KeyValueStore, address: str) -> RemotePeer | None:
    """Return the keys and route of a peer in another cluster, or None if it never sent mail."""
    text = state.get(state_keys.REMOTE_PEER[address])
    if text is None:
        return None
    key, network, encryption, bridge = text.split(" ")
    return RemotePeer(key, network, encryption, bridge)


def save_remote_peer(state: KeyValueStore, address: str, remote: RemotePeer) -> None:
    """Store the keys and route of a peer in another cluster.

    Args:
        state: The home's key-value table.
        address: The peer's full address.
        remote: The data from its latest mail.
    """
    state.put(state_keys.REMOTE_PEER[address], " ".join(remote))
