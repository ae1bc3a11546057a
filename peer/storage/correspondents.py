"""What a home notes of other clusters: whose mail came from there, over whom, and how mine goes.

All of it is in the table `self`, under the names below and `SHOWN_BY` of `peer.storage.state`.
Writers stand inside a transaction.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from peer.storage.state import State

KNOWN: Final = "abroad:"  # + full address: see `Known`
WAY: Final = "abroad-way:"  # + full address: whom mine was given to, see `peer.delivery.abroad`
MEMBERS: Final = "members:"  # + cluster: by what I know who belongs to it
MEMBERS_AT: Final = "members-at:"  # + cluster: the date of the latest list that I kept, ms
SHOWN: Final = "members-shown:"  # + cluster: what I show of it myself, and since which day
HANDED_ON: Final = "handed-on:"  # + cluster: up to where I looked at the mail of my other identity
HANDED_DAY: Final = "handed-day"  # when I handed on anything last, and for how many days it counts
HANDED: Final = "handed:"  # + full address: how many of its messages I handed on, and on which day


class Known(NamedTuple):
    """A peer of another cluster, as of the last that came from it.

    `key` signs, under the root `network`; `encryption` is to encrypt with, or empty; `by` is who
    brought it (full address).
    """

    key: str
    network: str
    encryption: str
    by: str


def known(state: State, address: str) -> Known | None:
    """Who has this full address, once something came from there."""
    said = state.text(KNOWN + address)
    if said is None:
        return None
    key, *_, network, encryption, by = said.split(" ")  # older homes noted a day, too
    return Known(key, network, encryption, by)


def keep_known(state: State, address: str, said: Known) -> None:
    """Remember that."""
    state.put(KNOWN + address, " ".join(said))
