"""Track, on a submitter, what the peers of ended terms may have spent without reporting it.

A rank's part of a budget counts as spent until that rank answers, and a worker's portion until its
attempt has ended. `transfer.settlement` collects the answers.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from peer.extensions.tasks.state_keys import UNSETTLED_TERMS
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer

WHOLE = 16  # Every part of a pool is a number of sixteenths.


class Grant(NamedTuple):
    """A budget that was divided in an ended term. The amounts are tokens and micro-USD.

    Attributes:
        subject: The subject of its `escrow.Pool`.
        ranks: The address and epoch of each peer that owned a part.
        total: The amounts that were divided.
        unspent: The amounts that had not been reported as spent when the term ended.
        returned: By address, the sixteenths of each rank that has answered.
    """

    subject: str
    ranks: list[list[str]]
    total: list[int]
    unspent: list[int]
    returned: dict[str, int]


class EndedTerm(NamedTuple):
    """The open questions about one task's spending before `next_term`.

    Attributes:
        grants: By kind: `task`, `plan` or `allowance`.
        portions: By address, the tokens and micro-USD that a worker may still spend.
        awaited: The peers whose final answer is missing.
    """

    task_id: str
    next_term: int
    ended_at: int
    grants: dict[str, Grant]
    portions: dict[str, list[int]]
    awaited: list[str]


def load_terms(peer: LocalPeer) -> list[EndedTerm]:
    """Return the ended terms for which an answer is missing."""
    rows = json.loads(peer.home.state.get(UNSETTLED_TERMS) or "[]")
    return [
        term._replace(grants={kind: Grant(*fields) for kind, fields in term.grants.items()})
        for term in map(EndedTerm._make, rows)
    ]


def store_terms(peer: LocalPeer, terms: Sequence[EndedTerm]) -> None:
    """Replace the ended terms, and drop those that are settled. Call inside a transaction."""
    kept = [term for term in terms if term.awaited and peer.home[TaskStore].exists(term.task_id)]
    peer.home.state.put(UNSETTLED_TERMS, json.dumps(kept))


def sum_held(terms: Sequence[EndedTerm], kind: str, index: int) -> int:
    """Return how much of one resource of one kind of budget is unaccounted for in some terms."""
    pools: dict[str, list[EndedTerm]] = {}
    for term in terms:
        grant = term.grants.get(kind)
        pools.setdefault(f"{grant.subject} {grant.ranks}" if grant else "", []).append(term)
    total = 0
    for name, group in pools.items():
        held = sum(amounts[index] for term in group for amounts in term.portions.values())
        if name:
            grants = [term.grants[kind] for term in group]
            held += max(grant.total[index] for grant in grants) * _count_missing(grants) // WHOLE
            held = min(held, max(grant.unspent[index] for grant in grants))
        total += max(held, 0)
    return total


def _count_missing(grants: Sequence[Grant]) -> int:
    """Return the sixteenths of a pool whose owners have not answered for all of its tasks."""
    parts = [
        min(grant.returned[address] for grant in grants)
        for address, _ in grants[0].ranks
        if all(address in grant.returned for grant in grants)
    ]
    return 0 if len(parts) == len(grants[0].ranks) else max(WHOLE - sum(parts), 0)
