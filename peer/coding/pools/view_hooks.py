"""Show each worker pool in one line, instead of its workers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.views.hooks import (
    MemberListing,
    StatusPlace,
    ViewHooks,
)
from peer.interfaces.views.models import Neighbour, Status
from peer.trust.governance.authorization import get_authorization


class PoolViewHooks(ViewHooks):
    """The worker pools."""

    def describe_status(self, peer: LocalPeer) -> Row:
        """Return the `pools`, each with the names of its running `workers`."""
        roster = get_authorization(peer).roster
        if roster is None or not roster.pools:
            return {"pools": []}
        from peer.coding.pools.views import list_pools

        return {"pools": list_pools(peer)}

    def format_status(self, status: Status) -> Mapping[StatusPlace, Iterable[str]]:
        """Return the lines about the pools."""
        if not status.details["pools"]:
            return {}
        from peer.coding.pools.views import format_pools

        return {"members": format_pools(status.details["pools"], "  pool       ")}

    def extend_members(self, peer: LocalPeer, listing: MemberListing) -> None:
        """Add each pool as a row with the fields of a member, and its own as `pool`."""
        from peer.coding.pools.views import format_pools, list_pools

        pools = list_pools(peer)
        for pool in pools:
            summary = Neighbour(
                name=pool["name"],
                state="alive" if pool["workers"] else "unknown",
                phi=0.0,
                last_seen_s=None,
                lifecycle="busy" if pool["busy"] else "idle",
                left=False,
                reputation=None,
            )
            listing.rows.append(summary.to_json() | {"engines": None, "work": [], "pool": pool})
        listing.notes.extend(format_pools(pools, "pool "))
