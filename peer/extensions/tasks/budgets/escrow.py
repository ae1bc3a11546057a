"""Divide a shared budget between a coordinator and its standbys.

In a partition, two of them may coordinate without knowing what the other spends. Each therefore
owns a fixed part of each allowance and budget: the first coordinator half, and the standbys
equal parts of the rest. A coordinator that has used up its part asks the later standbys, which
*cede* theirs in quarters. A standby stores that before it answers, so the parts never add
up to more than the whole (the escrow method: O'Neil, ACM TODS 11(4), 1986).

Every function that writes must be called inside a transaction.
"""

from __future__ import annotations

import json
from fractions import Fraction
from typing import NamedTuple

from peer.extensions.tasks.state_keys import ESCROW
from peer.extensions.tasks.wire.succession import Rank
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import canonical, wire

QUARTERS = 4
_MAX_ACCOUNTS = 5_000  # Per submitter. The oldest belong to finished work.


class Account(NamedTuple):
    """The quarters of one pool that the local peer has exchanged with one other peer.

    Attributes:
        given: The total that the local peer has ceded.
        requested: The total for which it has asked.
        received: The total that the other peer has ceded.
        is_empty: Whether the other peer has nothing more to cede.
    """

    given: int = 0
    requested: int = 0
    received: int = 0
    is_empty: bool = False


class Pool(NamedTuple):
    """One of a submitter's budgets, with the peers that own a part of it."""

    submitter: str
    subject: str
    ranks: tuple[Rank, ...]
    amount: int = 1

    @property
    def name(self) -> str:
        """An identifier on which all of these peers agree."""
        encoded = canonical.encode([self.subject, *map(wire.dump, self.ranks)])
        return canonical.sha256_hex(encoded)[:32]


def load_accounts(peer: LocalPeer, submitter: str, name: str) -> dict[str, Account]:
    """Return the accounts of the pool with this name, by the other peer's address."""
    rows = json.loads(peer.home.state.get(ESCROW[submitter]) or "[]")
    return {address: Account(*fields) for pool, address, *fields in rows if pool == name}


def store_account(
    peer: LocalPeer, submitter: str, name: str, address: str, account: Account
) -> None:
    """Replace the account with another peer in the pool with this name."""
    key = ESCROW[submitter]
    rows = [
        row for row in json.loads(peer.home.state.get(key) or "[]") if row[:2] != [name, address]
    ]
    peer.home.state.put(key, json.dumps([*rows, [name, address, *account]][-_MAX_ACCOUNTS:]))


def compute_own_part(peer: LocalPeer, pool: Pool) -> Fraction:
    """Return the part of a pool that the local peer may spend, from 0 to 1."""
    first, *standbys = pool.ranks
    if not standbys:
        return Fraction(first.address == peer.address)
    accounts = load_accounts(peer, pool.submitter, pool.name).values()
    quarters = sum(account.received for account in accounts)
    state = peer.home.state
    if first.address == peer.address:
        quarters += QUARTERS * len(standbys)
    elif Rank(peer.address, state.epoch) in standbys:
        quarters += QUARTERS - sum(account.given for account in accounts)
    return Fraction(quarters, 2 * QUARTERS * len(standbys))


def list_lenders(peer: LocalPeer, pool: Pool) -> list[Rank]:
    """Return the later standbys that are not dead, and may still have something to cede."""
    addresses = [rank.address for rank in pool.ranks]
    later = pool.ranks[addresses.index(peer.address) + 1 :] if peer.address in addresses else ()
    accounts = load_accounts(peer, pool.submitter, pool.name)
    neighbours = peer.home.neighbours.all()
    return [
        rank
        for rank in later
        if not accounts.get(rank.address, Account()).is_empty
        and (neighbour := neighbours.get(peer.short_name(rank.address)))
        and neighbour.state not in ("dead", "halted", "left")
    ]
