"""The dashboard's routes and page parts for votes and clusters."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence

from peer.extensions.collective.operations.charter import list_votes
from peer.extensions.collective.regions.formatting import (
    describe_confirmations,
    describe_summary,
    format_figures,
    list_sections,
)
from peer.extensions.collective.regions.report import list_network_clusters, read_cluster_report
from peer.extensions.collective.state_keys import CLUSTERS_REFRESH
from peer.extensions.collective.wire.summary import SPENDING_DAYS, list_links
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.graphs import Drawing, Edge, Node, draw_graph
from peer.interfaces.web.models import FormChoices, Page, Pages
from peer.interfaces.web.paging import choose_paging
from peer.trust.governance.authorization import get_authorization

VOTES_PER_PAGE = 5
CLUSTERS_PER_PAGE = 10
ORDERS_PER_PAGE = 3

# A refresh reads every heartbeat, which is too much for each round of the dashboard's sync.
_REFRESH_PAUSE_MS = 10_000
_BACKGROUND_PAUSE_MS = 600_000  # While only other pages are open.
_SCOPED_FORMS = (
    "halt",
    "charter goal add",
    "charter goal retire",
    "charter value add",
    "charter value retire",
)


def _add_votes(peer: Peer, page: Page) -> Page:
    proposals = sorted(list_votes(peer.local), key=lambda each: (each.state == "open", each.at))
    votes = [proposal.to_json() for proposal in reversed(proposals)]
    paging = choose_paging(page.values["request"], len(votes), VOTES_PER_PAGE, "votes")
    return page.with_values(
        records=page.values["records"] | {"vote": {vote["id"]: vote for vote in votes}},
        votes=paging.select(votes),
        vote_paging=paging,
    )


def refresh_clusters(peer: Peer, paths: Collection[str]) -> None:
    """Read the latest summaries if that is due. Only the ticks of a bridge read them otherwise."""
    roster, now_ms = get_authorization(peer.local).roster, peer.local.clock.wall_ms()
    if roster is None or not list_links(roster):
        return
    refreshed_ms, _, _ = (peer.home.state.get(CLUSTERS_REFRESH) or "0").partition(" ")
    pause_ms = _REFRESH_PAUSE_MS if "/network" in paths else _BACKGROUND_PAUSE_MS
    if abs(now_ms - int(refreshed_ms)) >= pause_ms:
        _, warning = read_cluster_report(peer.local)
        with peer.home.transaction(durable=False):
            peer.home.state.put(CLUSTERS_REFRESH, f"{now_ms} {warning or ''}")


def add_clusters(peer: Peer, page: Page) -> Page:
    """Add the template variables about other clusters. `clusters` is empty without a link."""
    roster = get_authorization(peer.local).roster
    if roster is None or not list_links(roster):
        return page.with_values(clusters=[], clusters_by_name={}, cluster_orders=[])
    report = read_cluster_report(peer.local, offline=True)[0].to_json()
    clusters, local = report["clusters"], peer.identity.cluster
    request = page.values["request"]
    paging = choose_paging(request, len(clusters), CLUSTERS_PER_PAGE, "clusters")
    shown = paging.select(clusters)
    orders = [
        order | {"clusters": [each for each in order["clusters"] if each["name"] != local]}
        for order in report["orders"]
    ]
    orders = [order for order in orders if order["clusters"]]
    order_paging = choose_paging(request, len(orders), ORDERS_PER_PAGE, "cluster_orders")
    refreshed_ms, _, warning = (peer.home.state.get(CLUSTERS_REFRESH) or "").partition(" ")
    return page.with_values(
        clusters=shown,
        clusters_by_name={row["name"]: row for row in clusters},
        cluster_paging=paging,
        cluster_orders=[
            (order, describe_confirmations(order)) for order in order_paging.select(orders)
        ],
        order_paging=order_paging,
        # The page itself draws the direct links.
        drawing=draw_clusters(clusters) if any(row["via"] for row in clusters) else None,
        is_outdated=bool(warning),
        is_unread=peer.local.clock.wall_ms() - int(refreshed_ms or 0) > 2 * _BACKGROUND_PAUSE_MS,
        sections=list_sections(report | {"clusters": shown, "orders": []}),
        spending_days=SPENDING_DAYS,
        format_figures=format_figures,
        describe_summary=describe_summary,
    )


def draw_clusters(clusters: Sequence[Row]) -> Drawing:
    """Draw the JSON rows of `ClusterStatus`, in columns by their distance from the local one.

    A link is dashed unless the rosters of both clusters are known to list it.
    """
    nearest_first = sorted(clusters, key=lambda row: (row["summary"] != "local", len(row["via"])))
    by_name = {row["name"]: row for row in nearest_first}
    ranks = {name: rank for rank, name in enumerate(by_name)}
    nodes = []
    edges: dict[tuple[str, ...], Edge] = {}
    for name, row in by_name.items():
        tone = {"ok": "", "unknown": "faint"}.get(row["health"], "bad")
        detail = f"{format_figures(row)[0]} alive" if row["totals"] else "no summary"
        if row["summary"] == "local":
            tone, detail = f"{tone} here", f"yours, {detail}"
        nodes.append(Node(name, name, detail, tone=tone))
        for other in ranks.keys() & set(row["links"]):
            near, far = sorted((name, other), key=ranks.__getitem__)
            is_route = near == (by_name[far]["via"] or [nearest_first[0]["name"]])[-1]
            tone = "" if name in by_name[other]["links"] else "faint"
            edges[near, far] = Edge(near, far, tone, affects_layout=is_route)
    routes_first = sorted(edges.values(), key=lambda edge: (not edge.affects_layout, edge))
    return draw_graph(nodes, routes_first, in_columns=True)


def _list_vote_choices(peer: Peer) -> FormChoices:
    proposals = {
        vote.id: f"{vote.key}: {vote.value}"
        for vote in list_votes(peer.local)
        if vote.state == "open" and peer.name in vote.missing
    }
    return {"id": proposals} if proposals else None


def _list_scope_choices(peer: Peer) -> FormChoices:
    scopes: dict[str, str] = {}
    for cluster in [peer.identity.cluster, *list_network_clusters(peer.local)]:
        scopes.setdefault(f"*.{cluster}", f"The cluster {cluster}")
        region = cluster
        while region := region.partition(".")[2]:
            scopes.setdefault(f"*.{region}", f"The region {region}")
    return {"scope": scopes}


PAGES = Pages(
    folder=os.path.dirname(__file__),
    parts={
        "team.sidebar": "votes.html",
        "item.vote": "vote_item.html",
        "network.top": "cluster_orders.html",
        "network.cluster": "cluster_health.html",
        "network.bottom": "clusters.html",
    },
    choices={
        "charter vote cast": _list_vote_choices,
        **dict.fromkeys(_SCOPED_FORMS, _list_scope_choices),
    },
    revisions={"team.html": _add_votes, "network.html": add_clusters},
    sync=refresh_clusters,
)
