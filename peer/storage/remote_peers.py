"""What a home notes of other clusters: whose mail came from there, over whom, and how mine goes.

All of it is in the table `self`, under the names below and `SHOWN_BY` of `peer.storage.key_value`.
Writers stand inside a transaction.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from peer.storage.key_value import KeyValueStore

REMOTE_PEER_PREFIX: Final = "abroad:"  # + full address: see `Known`
ROUTE_PREFIX: Final = (
    "abroad-way:"  # + full address: whom mine was given to, see `peer.delivery.cross_cluster`
)
MEMBERS_PREFIX: Final = "members:"  # + cluster: by what I know who belongs to it
MEMBERS_TIME_PREFIX: Final = "members-at:"  # + cluster: the date of the latest list that I kept, ms
PUBLISHED_MEMBERS_PREFIX: Final = (
    "members-shown:"  # + cluster: what I show of it myself, and since which day
)
FORWARD_CURSOR_PREFIX: Final = (
    "handed-on:"  # + cluster: up to where I looked at the mail of my other identity
)
LAST_FORWARD_DAY_KEY: Final = (
    "handed-day"  # when I handed on anything last, and for how many days it counts
)
FORWARD_COUNT_PREFIX: Final = (
    "handed:"  # + full address: how many of its messages I handed on, and on which day
)


class RemotePeer(NamedTuple):
    """A peer of another cluster, as of the last that came from it.

    `key` signs, under the root `network`; `encryption` is to encrypt with, or empty; `by` is who
    brought it (full address).
    """

    key: str
    network: str
    encryption: str
    bridge: str


def load_remote_peer(state: KeyValueStore, address: str) -> RemotePeer | None:
    """Who has this full address, once something came from there."""
    said = state.get_text(REMOTE_PEER_PREFIX + address)
    if said is None:
        return None
    key, *_, network, encryption, by = said.split(" ")  # older homes noted a day, too
    return RemotePeer(key, network, encryption, by)


def save_remote_peer(state: KeyValueStore, address: str, remote: RemotePeer) -> None:
    """Remember that."""
    state.put(REMOTE_PEER_PREFIX + address, " ".join(remote))
