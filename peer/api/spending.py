"""The `Peer` method that reports the spending of all members."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.api.base import PeerBase
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError

if TYPE_CHECKING:
    from peer.core.text import Row


class SpendingApi(PeerBase):
    """The `Peer` method behind `peer status spend`."""

    def spending(self, by: str = "model", *, days: float = 7, offline: bool = False) -> Row:
        """Return the token usage and cost of the agents of all members of the cluster.

        The latest heartbeats are read first, for at most two seconds. If that fails,
        `self.warning` is set and the heartbeats that were read earlier are used.

        Args:
            by: The grouping: peer, project, model, label, pillar or department.
            days: The period to cover. Other members report only their last 35 days.
            offline: Do not read the shared folder.

        Returns:
            The total `tokens`, `cost` in US dollars, `runs`, and `unpriced_runs`, which reported no
            cost. `groups` lists the same figures for each group, whose name is untrusted text.
            `members` lists them for each peer, with the `state` and `age_s` of its report.
            `budgets` has the state of each budget of the whole cluster.

        Raises:
            UsageError: The grouping is unknown.
        """
        from peer.governance.authorization import get_authorization
        from peer.tick.presence import fetch_presence
        from peer.views.spending import collect_usage, summarize_spending

        peer = self.context
        self.warning = None
        try:
            is_alone = not get_authorization(peer).active_members - {peer.name}
            is_current = offline or fetch_presence(peer) or is_alone
        except HomeError:  # An agent's sandbox can read the home, but not write to it.
            is_current = False
        if not is_current:
            self.warning = "could not read the latest heartbeats; check with `peer status`"
        members = collect_usage(peer, peer.clock.wall_ms() - round(days * DAY_MS))
        return summarize_spending(peer, members, by)
