"""Forward critical alerts, and their updates and resolutions, without delay (LINK-26).

Only the latest alert about a problem crosses, so a new or returning link does not replay problems
that are over. `peer.gossip.link.store_forwarded_alert` shows the alert in the destination.
"""

from __future__ import annotations

from collections import Counter

from peer.gossip.link import Link
from peer.governance.muting import is_muted
from peer.knowledge.visibility import is_blocked_by_charter
from soma_protocol import DAY_MS
from soma_protocol.messages import Alert, Item, load_stored_item
from soma_protocol.relay import cluster_of

MAX_ALERT_AGE_MS = 7 * DAY_MS
MAX_DAILY_ALERTS_PER_AUTHOR = 10
MAX_SCANNED_ALERTS = 1_000  # The authors take turns if there are more.


def forward_alerts(link: Link) -> int:
    """Forward the source's new critical alerts, and return the number of relays published."""
    home = link.peer.home
    source_home = link.remote.home
    cursor_key = f"link-alerts:{link.source}"
    epoch = source_home.state.epoch
    stored_cursor = home.state.get_text(cursor_key) or ""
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
    allowance = 2 * link.budget - link.count_forwarded() if rows else 0
    counts = Counter(home.relays.list_alert_authors(link.peer.address, home.state.age_days))
    for row_id, data in rows:
        alert = load_stored_item(data, understood=True)
        if not _should_forward(link, alert):
            continue
        counts[alert.head.author] += 1
        if (
            len(chosen) < allowance
            and counts[alert.head.author] <= MAX_DAILY_ALERTS_PER_AUTHOR
            and link.find_source(alert.id) is not None
        ):
            chosen.append(alert)
        else:
            cursor = min(cursor, row_id - 1)  # The next tick tries again.
    bundles = link.build_relays(chosen)
    with home.transaction(durable=bool(bundles)):
        link.publish(bundles)
        home.state.put(cursor_key, f"{epoch} {cursor}")
    return len(bundles)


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
        and not is_muted(home, head.author)
        and not is_blocked_by_charter(link.remote, head.author, Alert.kind)
    )
