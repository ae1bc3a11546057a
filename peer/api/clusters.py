"""The `Peer` method that reports on all reachable clusters."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.api.base import PeerBase

if TYPE_CHECKING:
    from peer.views.clusters import ClusterReport

_CACHE_ENTRIES = 4_096  # The routes to many clusters share the rosters of their first hops.


class ClustersApi(PeerBase):
    """The `Peer` method behind `peer network clusters`."""

    def clusters(self, *, offline: bool = False) -> ClusterReport:
        """Return every reachable cluster with its health, critical alerts and spending.

        The report also says which clusters have confirmed each halt. The latest summaries are read
        first. If that fails, `self.warning` is set and those that were read earlier are used.

        Args:
            offline: Do not read the shared folder.
        """
        from peer.tick.summaries import refresh_summaries
        from peer.views.clusters import build_cluster_report
        from soma_protocol.cache import enable_cache

        self.warning = None
        with enable_cache(_CACHE_ENTRIES):
            if not offline and not refresh_summaries(self.context):
                self.warning = "could not read the latest summaries; check with `peer status`"
            return build_cluster_report(self.context)
