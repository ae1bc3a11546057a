"""Limit the share of a link that one member or author can take (LINK-28, LINK-122)."""

from __future__ import annotations

from collections import Counter
from functools import cached_property
from math import ceil

from peer.home.storage import state_keys
from peer.knowledge.gossip.link import Link
from peer.knowledge.storage.gossip import GossipStore
from soma_protocol import canonical, limits

PERIOD_DAYS = 8  # The budget counts today and the seven days before.
MIN_ITEMS_PER_MEMBER = 5
_SHARES_PER_BUDGET = 8
_NEWCOMERS = ""
_HISTORY_DAYS = 30  # An author that has been silent for longer is no longer established.


class _Quota:
    """The items that each address has been charged for on one link in this period."""

    _keys: state_keys.KeyFamily[state_keys.BytesKey]

    def __init__(self, link: Link) -> None:
        self._link = link
        self._state = link.peer.home.state
        self._key = self._keys[link.source]
        self._period = str(self._state.age_days // PERIOD_DAYS)
        self._has_changed = False

    @cached_property
    def _counts(self) -> Counter[str]:
        by_period = canonical.decode(self._state.get(self._key) or b"{}")
        return Counter[str](by_period.get(self._period))

    def _charge(self, address: str, limit: int) -> bool:
        if self._counts[address] >= limit:
            return False
        self._counts[address] += 1
        self._has_changed = True
        return True

    def save_counts(self) -> None:
        """Store the charges. Must be called inside a transaction."""
        if self._has_changed:
            self._state.put(self._key, canonical.encode({self._period: dict(self._counts)}))


class PriorityQuota(_Quota):
    """The number of items that each member has given priority.

    An item from a third cluster is charged to the bridge that brought it, because that bridge or
    that cluster could invent any number of authors.
    """

    _keys = state_keys.LINK_PRIORITY_COUNTS

    def try_charge(self, item_id: str, author: str) -> bool:
        """Charge the member responsible for an item, or return False if its quota is used up."""
        member = next(iter(self._link.remote.home.nodes.get_bridges([item_id])[item_id]), author)
        return self._charge(
            member, max(MIN_ITEMS_PER_MEMBER, self._link.budget // _SHARES_PER_BUDGET)
        )


class CorrectionQuota(_Quota):
    """The corrections that have crossed without budget. A flood could pose as revisions."""

    _keys = state_keys.LINK_CORRECTION_COUNTS

    def try_charge(self, author: str) -> bool:
        """Charge an author, or return False if its quota or that of the whole link is used up."""
        limit = PERIOD_DAYS * limits.author_daily_max
        has_room = self._counts.total() < max(self._link.budget, 2 * limit)
        return has_room and self._charge(author, limit)


class Reserve:
    """The second half of a link's budget, which its established authors share equally.

    An author is established if an item of its own crossed before the day on which the first half
    ran out. On a link without such a history, any item in the first half is enough. All other
    authors together get one share, so identities that are created for a flood count as one.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._today = link.peer.home.state.age_days
        self._chosen: list[str] = []
        self._remaining: dict[str, int] = {}  # By author. It is filled when first needed.

    def record(self, author: str) -> None:
        """Note that an author's item crosses in this tick."""
        self._chosen.append(author)
        if self._remaining:
            self._remaining[self._get_holder(author)] -= 1

    def has_room(self, author: str, used: int) -> bool:
        """Return whether an author has a share left, when `used` items of the reserve are gone."""
        if not self._remaining:
            self._load_shares(used)
        return self._remaining[self._get_holder(author)] > 0

    def _get_holder(self, author: str) -> str:
        return author if author in self._remaining else _NEWCOMERS

    def _load_shares(self, used: int) -> None:
        link = self._link
        history = link.peer.home[GossipStore].list_forwarded_authors(
            link.peer.address, link.source, self._today - _HISTORY_DAYS
        )
        history += [(author, self._today) for author in self._chosen]
        boundary = max(len(history) - used, 0)
        earlier = history[:boundary]
        busy_day = earlier[-1][1] if earlier else self._today
        authors = {author for author, day in earlier if day < busy_day} or dict(earlier).keys()
        size = link.budget // 2
        self._remaining = {author: ceil(size / len(authors)) for author in authors}
        self._remaining[_NEWCOMERS] = size // (len(authors) + 1)
        for author, _ in history[boundary:]:
            self._remaining[self._get_holder(author)] -= 1
