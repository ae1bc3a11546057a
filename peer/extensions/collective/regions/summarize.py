"""Describe the local cluster in a summary, from the heartbeats and items in one member's home.

Topics and the texts of alerts obey the same rules as forwarded knowledge (SUM-9). A bridge calls
`compute_input_stamp` in every tick, and builds a summary only if the result has changed.
"""

from __future__ import annotations

from collections import Counter
from hashlib import sha256

from peer.bus.delivery import spending
from peer.bus.delivery.heartbeat_age import measure_heartbeat_age_ms
from peer.extensions.collective.state_keys import SUMMARY_REVISION
from peer.extensions.collective.summaries import RENEWAL_TICKS, ClusterDirectory, is_stale
from peer.extensions.collective.wire.limits import summary_alerts_max, summary_topics_max
from peer.extensions.collective.wire.summary import (
    MAX_RENEWAL_MS,
    SPENDING_DAYS,
    OpenAlert,
    OrderConfirmation,
    Summary,
    Totals,
    add_totals,
    list_subclusters,
)
from peer.home.clock import read_clock
from peer.home.effective_documents import parse_readable_body
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.storage import state_keys, statistics
from peer.home.text import one_line
from peer.knowledge.insights.visibility import (
    filter_visible,
    is_blocked_by_charter,
    load_export_choices,
)
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.failure_detector import classify_liveness
from soma_protocol.governance.documents import ORDER, Order, Roster, scope_contains
from soma_protocol.messages import Alert, Insight, Item
from soma_protocol.records import replace
from soma_protocol.relay import LOCAL_TOPIC

_ALERT_CHARS = 200
_MAX_SAMPLED_INSIGHTS = 2_000
_EXTERNAL_READER = "reader@"  # This address is in no cluster.


def compute_input_stamp(peer: LocalPeer) -> str:
    """Return a text that changes whenever the summary may have changed, and at least hourly."""
    state = peer.home.state
    roster = get_authorization(peer).roster
    inputs = (
        roster and roster.version,
        peer.clock.wall_ms() // HOUR_MS,
        peer.next_tick_ms,
        peer.signer.key,
        state.get(SUMMARY_REVISION),
        sorted(get_authorization(peer).all_halts),
        statistics.get_last_item_row_id(peer.home.db),
        peer.home.nodes.get_newest_row_id(),
        _measure_cluster(peer),
        _list_confirmations(peer),
    )
    return sha256(repr(inputs).encode()).hexdigest()


def build_summary(peer: LocalPeer, *, for_export: bool) -> Summary:
    """Build an unsigned summary of the local cluster, whose roster must be known.

    Args:
        peer: The local peer.
        for_export: Whether it is for other clusters, which get no confidential alerts.
    """
    authorization = get_authorization(peer)
    roster = authorization.roster
    assert roster is not None
    alerts = _list_critical_alerts(peer)
    totals = replace(_measure_cluster(peer), critical=len(alerts))
    quoted = [
        _quote_alert(peer, alert)
        for alert in alerts[:summary_alerts_max]
        if not (for_export and _is_confidential(peer, alert))
    ]
    return Summary(
        network=peer.identity.network,
        author=peer.address,
        key=peer.signer.key,
        at=peer.clock.wall_ms(),
        renew_ms=_choose_renewal_ms(peer),
        roster=roster.version,
        halted=any(scope_contains(halt.scope, roster.cluster) for halt in authorization.halts),
        totals=totals,
        region=_add_up_region(peer, roster, totals),
        alerts=tuple(quoted),
        topics=_list_topics(peer),
        orders=_list_confirmations(peer),
    )


def _is_confidential(peer: LocalPeer, alert: Item) -> bool:
    """Return whether an agent wrote an alert, or a charter keeps it in the cluster."""
    author = alert.head.author
    is_by_agent = bool(alert.head.agent) or author in load_export_choices(peer)
    return is_by_agent or is_blocked_by_charter(peer, author, Alert.kind)


def _choose_renewal_ms(peer: LocalPeer) -> int:
    """Return a few tick intervals in whole hours, so that jitter does not change the summary."""
    hours = max(round(RENEWAL_TICKS * peer.next_tick_ms / HOUR_MS), 1)
    return min(hours * HOUR_MS, MAX_RENEWAL_MS)


def _list_members(peer: LocalPeer) -> list[str]:
    """Return the active members that are expected to tick, including the local peer."""
    authorization = get_authorization(peer)
    neighbours = peer.home.neighbours.all()
    own_names = () if authorization.is_mailbox else (peer.name,)
    return [
        name
        for name in (*own_names, *authorization.other_members)
        if name in authorization.active_members
        and (name not in neighbours or neighbours[name].lifecycle != "left")
    ]


def _measure_cluster(peer: LocalPeer) -> Totals:
    """Count the members and add up their spending. A halted member that ticks is alive."""
    now = read_clock(peer.clock)
    members = _list_members(peer)
    alive = {peer.name} | {
        name
        for name, row in peer.home.neighbours.all().items()
        if classify_liveness(
            measure_heartbeat_age_ms(row, now), row.next_tick_ms, row.mean_interval_ms
        )
        in ("alive", "late")
    }
    by_member = spending.list_usage_by_member(peer, now.wall_ms - SPENDING_DAYS * DAY_MS)
    entries = [usage for usages in by_member.values() for usage in usages]
    return Totals(
        clusters=1,
        members=len(members),
        alive=len(alive.intersection(members)),
        tokens=sum(usage.tokens for usage in entries),
        micro_usd=sum(usage.micro_usd for usage in entries),
        runs=sum(usage.runs for usage in entries),
        unpriced_runs=sum(usage.unpriced_runs for usage in entries),
    )


def _add_up_region(peer: LocalPeer, roster: Roster, own: Totals) -> Totals | None:
    """Add the totals of the region's clusters to its own, or return None if it has none (SUM-7)."""
    clusters = list_subclusters(roster)
    if not clusters:
        return None
    directory = ClusterDirectory(peer)
    parts = [own]
    for cluster in clusters:
        copies = directory.list_valid(cluster)
        if copies and not is_stale(peer, copies[0]):
            parts.append(copies[0].summary.region or copies[0].summary.totals)
        else:
            parts.append(Totals(uncounted=1))
    return add_totals(parts)


def _list_critical_alerts(peer: LocalPeer) -> list[Item]:
    """Return the members' alerts whose latest update is critical, newest first."""
    authorization = get_authorization(peer)
    latest: dict[tuple[str, str], Item] = {}
    rows = statistics.list_published_alerts(peer.home.db)
    items = [load_stored_item(data, understood=True) for data in rows]
    keys = peer.home.nodes.get_signing_keys([item.id for item in items])
    is_valid_signer = build_classifier(peer).is_valid_signer
    items = [item for item in items if is_valid_signer(item.head.author, keys.get(item.id))]
    # Pages can arrive out of order, and an update always follows the alert that it refers to.
    for item in sorted(items, key=lambda item: (item.head.re is None, -item.head.at)):
        if authorization.admits(item.head.author):
            latest.setdefault((item.head.author, item.head.re or item.id), item)
    return [
        item
        for item in sorted(latest.values(), key=lambda item: -item.head.at)
        if isinstance(item.body, Alert) and item.body.severity == "critical"
    ]


def _quote_alert(peer: LocalPeer, alert: Item) -> OpenAlert:
    assert isinstance(alert.body, Alert)
    text = "".join(filter(str.isprintable, one_line(mask_secrets(alert.body.text), _ALERT_CHARS)))
    return OpenAlert(author=peer.short_name(alert.head.author), text=text)


def _list_topics(peer: LocalPeer) -> tuple[str, ...]:
    """Return the most frequent topics of the members' insights that may leave the cluster."""
    knowledge = peer.home[KnowledgeStore]
    names = sorted(get_authorization(peer).active_members)
    nodes = [
        node
        for name in names
        for node in knowledge.list_by_author(
            peer.full_address(name), (Insight.kind,), max(_MAX_SAMPLED_INSIGHTS // len(names), 20)
        )
    ]
    visible = filter_visible(peer, [_EXTERNAL_READER], nodes) if nodes else []
    by_node = knowledge.get_topics([node.row_id for node in visible])
    counts = Counter(topic for topics in by_node.values() for topic in topics)
    ranked = sorted(counts.keys() - {LOCAL_TOPIC}, key=lambda topic: (-counts[topic], topic))
    # Sorting by name keeps the summary unchanged when only the frequencies change.
    return tuple(sorted(ranked[:summary_topics_max]))


def list_cluster_orders(peer: LocalPeer) -> dict[str, Order]:
    """Return the stored orders for whole clusters by digest: active halts, then newest first."""
    halts = get_authorization(peer).all_halts
    orders = [
        (stored.hash, parse_readable_body(Order, stored))
        for stored in peer.home.documents.list_by_type(ORDER)
        if "@" not in stored.scope
    ]
    return dict(sorted(orders, key=lambda pair: (pair[0] not in halts, -pair[1].at, pair[0])))


def _list_confirmations(peer: LocalPeer) -> tuple[OrderConfirmation, ...]:
    """Count the members that are known to have each order for this cluster (SUM-10)."""
    digests = [
        digest
        for digest, order in list_cluster_orders(peer).items()
        if scope_contains(order.scope, peer.identity.cluster)
    ][: limits.heads_max]
    counts = Counter[str]()
    for name in _list_members(peer) if digests else ():
        announced = peer.home.state.get(state_keys.CONFIRMED_ORDERS[name]) or ""
        counts.update(digests if name == peer.name else announced.split())
    return tuple(OrderConfirmation(order=digest, members=counts[digest]) for digest in digests)
