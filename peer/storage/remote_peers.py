"""Store the keys, routes and rosters of other clusters in the key-value table.

This module defines the key prefixes, apart from `MEMBERS_SOURCE_PREFIX` in
`peer.storage.key_value`. Writes require a transaction.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from peer.storage.key_value import KeyValueStore

# These prefixes are followed by a full address.
REMOTE_PEER_PREFIX: Final = "abroad:"  # A `RemotePeer`.
ROUTE_PREFIX: Final = "abroad-way:"  # The retry state of `peer.delivery.cross_cluster`.
FORWARD_COUNT_PREFIX: Final = "handed:"  # The number of its messages forwarded, and the day.

# These prefixes are followed by a cluster.
MEMBERS_PREFIX: Final = "members:"  # The signed documents that prove its roster.
MEMBERS_TIME_PREFIX: Final = "members-at:"  # The timestamp of its latest stored roster, in ms.
# The roster published here, and since when. The linked cluster that supplied it follows too.
PUBLISHED_MEMBERS_PREFIX: Final = "members-shown:"
FORWARD_CURSOR_PREFIX: Final = "handed-on:"  # How far the sibling identity's mail was forwarded.

# The day of the latest forward, and the number of days for which its quota counts.
LAST_FORWARD_DAY_KEY: Final = "handed-day"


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
    text = state.get_text(REMOTE_PEER_PREFIX + address)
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
    state.put(REMOTE_PEER_PREFIX + address, " ".join(remote))
