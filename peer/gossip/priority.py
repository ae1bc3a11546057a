"""Limit how many items one member can move to the front of a busy link (LINK-28)."""

from __future__ import annotations

from collections import Counter
from functools import cached_property

from peer.core.local_peer import LocalPeer
from peer.gossip.link import Link
from peer.storage import state_keys
from soma_protocol import canonical

PERIOD_DAYS = 8  # The budget counts today and the seven days before.
MIN_ITEMS_PER_MEMBER = 5
_SHARES_PER_BUDGET = 8


class PriorityQuota:
    """The number of items that each member has given priority on one link in this period.

    An item from a third cluster is charged to the bridge that brought it, because that bridge or
    that cluster could invent any number of authors.
    """

    def __init__(self, link: Link) -> None:
        self._state = link.peer.home.state
        self._key = state_keys.LINK_PRIORITY_COUNTS[link.source]
        self._period = str(self._state.age_days // PERIOD_DAYS)
        self._limit = max(MIN_ITEMS_PER_MEMBER, link.budget // _SHARES_PER_BUDGET)

    @cached_property
    def _counts(self) -> Counter[str]:
        by_period = canonical.decode(self._state.get(self._key) or b"{}")
        return Counter[str](by_period.get(self._period))

    def try_charge(self, holder: LocalPeer, item_id: str, author: str) -> bool:
        """Charge the member responsible for an item, or return False if its quota is used up.

        Args:
            holder: The bridge's identity that received the item.
            item_id: The urgent item, or the question that an insight answers.
            author: That item's author.
        """
        member = next(iter(holder.home.knowledge.get_bridges([item_id])[item_id]), author)
        if self._counts[member] >= self._limit:
            return False
        self._counts[member] += 1
        return True

    def save_counts(self) -> None:
        """Store the charges. Must be called inside a transaction."""
        if self._counts:
            self._state.put(self._key, canonical.encode({self._period: dict(self._counts)}))
