"""Forward critical alerts, and their updates and resolutions, without delay (LINK-26).

Only the latest alert about a problem crosses, so a new or returning link does not replay problems
that are over. `peer.knowledge.gossip.link.store_forwarded_alert` shows the alert in the
destination.
"""

from __future__ import annotations

from collections import Counter
from functools import cached_property

from peer.kernel.item_kinds import load_stored_item
from peer.kernel.storage import state_keys
from peer.knowledge.gossip.link import Link
from peer.knowledge.insights.visibility import is_blocked_by_charter
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import ForwardedAuthors
from peer.trust.policy import Action, allows
from soma_protocol import DAY_MS
from soma_protocol.messages import Alert, Item
from soma_protocol.relay import cluster_of

MAX_ALERT_AGE_MS = 7 * DAY_MS
MAX_DAILY_ALERTS_PER_AUTHOR = 10
MAX_SCANNED_ALERTS = 1_000  # The members take turns if there are more.


def forward_alerts(link: Link) -> int:
    """Forward the source's new critical alerts, and return the number of relays published."""
    home = link.peer.home
    source_home = link.remote.home
    cursor_key = state_keys.LINK_ALERT_CURSOR[link.source]
    epoch = source_home.state.epoch
    stored_cursor = home.state.get(cursor_key) or ""
    cursor_epoch, _, after = stored_cursor.partition(" ")
    cursor = source_home.relays.get_newest_item_row_id()
    if stored_cursor == f"{epoch} {cursor}":
        return 0
    rows = source_home.relays.list_latest_alerts(
        int(after) if cursor_epoch == epoch else 0,
        link.remote.clock.wall_ms() - MAX_ALERT_AGE_MS,
        MAX_SCANNED_ALERTS,
    )
    chosen: list[Item] = []
    quota = _AlertQuota(link)
    for row_id, data in rows:
        alert = load_stored_item(data, understood=True)
        if not _should_forward(link, alert):
            continue
        if link.find_source(alert.id) is not None and quota.try_charge(alert):
            chosen.append(alert)
        else:
            cursor = min(cursor, row_id - 1)  # The next tick tries again.
    bundles = link.build_relays(chosen)
    with home.transaction(durable=bool(bundles)):
        link.publish(bundles)
        home.state.put(cursor_key, f"{epoch} {cursor}")
    return len(bundles)


class _AlertQuota:
    """Limits the alerts on a link in total, by author, and by the link that they arrived over."""

    def __init__(self, link: Link) -> None:
        self._link = link
        remote = link.remote
        roster = get_authorization(remote).roster
        self._authors = ForwardedAuthors(remote.home, roster, remote.clock.wall_ms())

    @cached_property
    def _counts(self) -> Counter[str]:
        peer = self._link.peer
        today = peer.home.state.age_days
        counts = Counter[str]()
        for alert_id, author, day in peer.home.relays.list_forwarded_alerts(
            peer.address, today - 7
        ):
            counts.update(self._get_limits(alert_id, author, is_today=day == today).keys())
        counts["total"] = self._link.count_forwarded()
        return counts

    def try_charge(self, alert: Item) -> bool:
        """Count an alert, or return False if it would exceed a limit."""
        limits = self._get_limits(alert.id, alert.head.author, is_today=True)
        if any(self._counts[name] >= limit for name, limit in limits.items()):
            return False
        self._counts.update(limits.keys())
        return True

    def _get_limits(self, alert_id: str, author: str, *, is_today: bool) -> dict[str, int]:
        """Return the limit of each counter to which an alert is charged."""
        limits = {"total": 2 * self._link.budget}
        if sources := self._link.remote.home.relays.get_source_clusters([alert_id]):
            upstream = min(sources[alert_id])
            limits[f"via {upstream}"] = self._link.budget // 2
            if is_today and self._authors.is_unverified(alert_id, author):
                author = f"unverified via {upstream}"
        if is_today:
            limits[author] = MAX_DAILY_ALERTS_PER_AUTHOR
        return limits


def _should_forward(link: Link, alert: Item) -> bool:
    """Return whether the destination lacks an alert, needs it and may see it."""
    assert isinstance(alert.body, Alert)
    home = link.peer.home
    head = alert.head
    is_update = head.re is not None and home.relays.has_alert_thread(head.author, head.re)
    return (
        (alert.body.severity == "critical" or is_update)
        and cluster_of(head.author) != link.peer.identity.cluster
        and (head.expires is None or head.expires > link.peer.clock.wall_ms())
        and not home.relays.filter_seen([alert.id])
        and not link.find_unlinked_items([alert.id])
        and allows(link.peer, Action.FORWARD, head.author)
        and not is_blocked_by_charter(link.remote, head.author, Alert.kind)
    )
