"""List the reachable clusters with their summaries, and their confirmations of halts.

The list follows the links in verified rosters, starting with the local one. A bridge can therefore
neither add a cluster nor hide one that a known roster names. A cluster without a valid summary is
listed without figures (SUM-10).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from peer.extensions.collective.regions.refresh import refresh_summaries
from peer.extensions.collective.regions.summarize import build_summary, list_cluster_orders
from peer.extensions.collective.summaries import ClusterDirectory, is_stale, iter_rejections
from peer.extensions.collective.wire.summary import Summary, Totals, is_summary_passed, list_links
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel, Row, format_timestamp
from peer.trust.governance.authorization import get_authorization, get_effective_documents
from peer.trust.governance.remote_members import MAX_REMOTE_CLUSTERS
from peer.trust.policy import WITHHELD_TEXT, is_hidden_from_caller
from soma_protocol import DAY_MS, wire
from soma_protocol.cache import enable_cache
from soma_protocol.governance.documents import Order, scope_contains
from soma_protocol.records import record, replace

# A resume stays listed for this long, and for as long as a cluster still reports the halt.
RESUME_LISTED_MS = DAY_MS

SummaryState = Literal["local", "current", "stale", "missing", "unverified", "private"]
Health = Literal["ok", "degraded", "critical", "halted", "unknown"]
Confirmation = Literal["confirmed", "partial", "unconfirmed", "independent"]
_CACHE_ENTRIES = 4_096  # The routes to many clusters share the rosters of their first hops.


@record
class ClusterStatus(JsonModel):
    """One cluster, as shown by `peer network show`.

    Attributes:
        summary: `local` for the peer's own cluster; `current`; `stale` if its renewal is overdue;
            `missing` if none has arrived; or `unverified` if none passes verification.
        health: `halted`; `critical` if such an alert is open; `degraded` if a member is not alive;
            `ok`; or `unknown` without a current summary.
        via: The clusters between the local one and this one.
        links: The clusters to which its roster has a link, if that roster is known.
        problem: The reason why a summary of this cluster was rejected.
        signer: The bridge that signed the summary.
        age_s: The age of the summary.
        totals: The `members`, those `alive`, the open `critical` alerts, and the `tokens`, `cost`
            in US dollars, `runs` and `unpriced_runs` of the last seven days.
        region: For a region, the same figures over its `clusters`, including its own. `uncounted`
            further clusters had no current summary.
        alerts: The `author` and untrusted `text` of the newest critical alerts.
    """

    name: str
    summary: SummaryState
    health: Health = "unknown"
    via: tuple[str, ...] = ()
    links: tuple[str, ...] = ()
    problem: str | None = None
    signer: str | None = None
    age_s: int | None = None
    totals: Row | None = None
    region: Row | None = None
    alerts: tuple[Row, ...] = ()
    topics: tuple[str, ...] = ()


@record
class ClusterConfirmation(JsonModel):
    """One cluster's response to a halt, pause or resume.

    Attributes:
        state: `confirmed` by all its members; `partial`; `unconfirmed`; or `independent` if it has
            another root, so that the order does not bind it.
        confirmed: The number of members that have the order.
        members: The number of members, or None without a summary.
    """

    name: str
    state: Confirmation
    confirmed: int = 0
    members: int | None = None


@record
class OrderStatus(JsonModel):
    """An active halt or pause, or a recent resume, with the clusters that it concerns."""

    digest: str
    order: str
    scope: str
    reason: str
    at: str
    clusters: tuple[ClusterConfirmation, ...]


@record
class ClusterReport(JsonModel):
    """The reachable clusters, each region before those inside it, and the orders for them.

    Attributes:
        omitted: The known clusters that report only to a region above the local cluster, or to
            another region. The clusters behind them are left out too.
    """

    clusters: tuple[ClusterStatus, ...]
    orders: tuple[OrderStatus, ...]
    omitted: tuple[str, ...] = ()


def read_cluster_report(
    peer: LocalPeer, *, offline: bool = False
) -> tuple[ClusterReport, str | None]:
    """Read the latest summaries unless `offline`; return the report, and a warning on failure."""
    with enable_cache(_CACHE_ENTRIES):
        is_current = offline or refresh_summaries(peer)
        warning = "could not read the latest summaries; check with `peer status`"
        return build_cluster_report(peer), None if is_current else warning


def build_cluster_report(peer: LocalPeer) -> ClusterReport:
    """Build the report from the summaries stored in the home. It is empty without a roster."""
    if get_authorization(peer).roster is None:
        return ClusterReport((), ())
    directory = ClusterDirectory(peer)
    routes, omitted = find_routes(peer, directory)
    rejections = dict(iter_rejections(peer))
    summaries = {}
    statuses = []
    for name in sorted(routes, key=lambda name: name.split(".")[::-1]):
        fields: Row = {"via": routes[name], "problem": rejections.get(name)}
        if roster := directory.get_roster(name):
            fields["links"] = tuple(sorted(list_links(roster)))
        state: SummaryState
        if name == peer.identity.cluster:
            state = "local"
            summaries[name] = build_summary(peer, for_export=False)
        elif copies := directory.list_valid(name):
            state = "stale" if is_stale(peer, copies[0], len(routes[name])) else "current"
            summaries[name] = copies[0].summary
            fields["signer"] = copies[0].summary.author
            fields["age_s"] = max(peer.clock.wall_ms() - copies[0].signed_ms, 0) // 1000
        elif name in directory.copies or name in rejections:
            state = "unverified"
            fields["problem"] = rejections.get(name, "its signer can no longer be verified")
        elif _is_independent(peer, directory, (*routes[name], name)[0]):
            state = "private"  # Another owner need not send one, and does not over a link folder.
        else:
            state = "missing"
        if name in summaries:
            fields |= _describe_summary(peer, name, summaries[name], state)
        statuses.append(ClusterStatus(name, state, **fields))
    names = [status.name for status in statuses]
    # Without links, `peer network show` lists the confirmations by member.
    orders = _iter_orders(peer, directory, names, summaries) if len(names) > 1 else ()
    return ClusterReport(tuple(statuses), tuple(orders), tuple(omitted))


def find_routes(
    peer: LocalPeer, directory: ClusterDirectory
) -> tuple[dict[str, tuple[str, ...]], list[str]]:
    """Follow the links in verified rosters.

    Returns:
        Each cluster whose summary can arrive, with the clusters in between, and the sorted names
        of the other clusters that these link to.
    """
    local = peer.identity.cluster
    routes: dict[str, tuple[str, ...]] = {local: ()}
    queue = [local]
    omitted = set[str]()
    while queue and len(routes) <= MAX_REMOTE_CLUSTERS:
        cluster = queue.pop(0)
        roster = directory.get_roster(cluster)
        for link in sorted(list_links(roster) - routes.keys()) if roster else ():
            via = () if cluster == local else (*routes[cluster], cluster)
            if is_summary_passed(local, (*via, link)):
                routes[link] = via
                queue.append(link)
            else:
                omitted.add(link)
    return routes, sorted(omitted - routes.keys())


def list_network_clusters(peer: LocalPeer) -> list[str]:
    """Return the reachable clusters, except those that are known to have another root."""
    directory = ClusterDirectory(peer)
    routes, omitted = find_routes(peer, directory)
    return [name for name in (*routes, *omitted) if not _is_independent(peer, directory, name)]


def _is_independent(peer: LocalPeer, directory: ClusterDirectory, cluster: str) -> bool:
    roster = directory.get_roster(cluster)
    return roster is not None and roster.network != peer.identity.network


def _describe_summary(peer: LocalPeer, cluster: str, summary: Summary, state: SummaryState) -> Row:
    """Describe a summary. An agent sees no topics, whose authors are unknown (SESS-7)."""
    alerts = [
        replace(alert, text=WITHHELD_TEXT)
        if is_hidden_from_caller(peer, f"{alert.author}@{cluster}")
        else alert
        for alert in summary.alerts
    ]
    return {
        "health": "unknown" if state == "stale" else _assess_health(summary),
        "totals": _describe_totals(summary.totals),
        "region": summary.region and _describe_totals(summary.region),
        "alerts": tuple(map(wire.dump, alerts)),
        "topics": () if peer.caller.is_agent else summary.topics,
    }


def _assess_health(summary: Summary) -> Health:
    if summary.halted:
        return "halted"
    if summary.totals.critical:
        return "critical"
    return "degraded" if summary.totals.alive < summary.totals.members else "ok"


def _describe_totals(totals: Totals) -> Row:
    row = wire.dump(totals)
    row["cost"] = row.pop("micro_usd") / 1_000_000
    return row


def _iter_orders(
    peer: LocalPeer, directory: ClusterDirectory, names: list[str], summaries: dict[str, Summary]
) -> Iterator[OrderStatus]:
    """Yield the active halts and the resumes that are recent or have not reached every cluster.

    A resume is not listed for a cluster to which an active halt or a newer resume applies.
    """
    orders = list_cluster_orders(peer)
    listed_names = set[str]()
    for digest, order in orders.items():
        scopes = _list_affected_scopes(peer, digest, orders)
        clusters = tuple(
            ClusterConfirmation(name, "independent")
            if _is_independent(peer, directory, name)
            else _read_confirmation(name, summaries.get(name), digest)
            for name in names
            if any(scope_contains(scope, name) for scope in scopes)
            if order.order != "resume" or name not in listed_names
        )
        listed_names.update(entry.name for entry in clusters)
        is_awaited = any(
            entry.state == "unconfirmed"
            and entry.name in summaries
            and summaries[entry.name].halted
            for entry in clusters
        )
        is_recent = peer.clock.wall_ms() - order.at < RESUME_LISTED_MS
        if clusters and (order.order != "resume" or is_recent or is_awaited):
            signed_at = format_timestamp(order.at)
            yield OrderStatus(digest, order.order, order.scope, order.reason, signed_at, clusters)


def _list_affected_scopes(peer: LocalPeer, digest: str, orders: dict[str, Order]) -> list[str]:
    """Return the scope of an active halt, or those of the halts that a resume has lifted."""
    if digest in get_authorization(peer).all_halts:
        return [orders[digest].scope]
    lifted = orders.keys() - get_effective_documents(peer).halts.keys()
    return [orders[halt].scope for halt in orders[digest].lifts if halt in lifted]


def _read_confirmation(name: str, summary: Summary | None, digest: str) -> ClusterConfirmation:
    if summary is None:
        return ClusterConfirmation(name, "unconfirmed")
    members = summary.totals.members
    count = next((entry.members for entry in summary.orders if entry.order == digest), None)
    if count is None or (count == 0 and members > 0):
        return ClusterConfirmation(name, "unconfirmed", 0, members)
    return ClusterConfirmation(name, "confirmed" if count >= members else "partial", count, members)
