"""The `Peer` method that reports on all reachable clusters."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.api.base import PeerBase

if TYPE_CHECKING:
    from peer.views.clusters import ClusterReport


class ClustersApi(PeerBase):
    """The `Peer` method behind `peer clusters`."""

    def clusters(self, *, offline: bool = False) -> ClusterReport:
        """Return every reachable cluster with its health, critical alerts and spending.

        The report also says which clusters have confirmed each halt. The latest summaries are read
        first. If that fails, `self.warning` is set and those that were read earlier are used.

        Args:
            offline: Do not read the shared folder.
        """
        from peer.tick.summaries import refresh_summaries
        from peer.views.clusters import build_cluster_report

        self.warning = None
        if not offline and not refresh_summaries(self.context):
            self.warning = "could not read the latest summaries; check with `peer status`"
        return build_cluster_report(self.context)
