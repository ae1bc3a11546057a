"""The dashboard's routes and page parts for votes and clusters."""

from __future__ import annotations

import os
from collections.abc import Sequence

from peer.extensions.collective.operations.charter import list_votes
from peer.extensions.collective.regions.formatting import (
    describe_summary,
    format_figures,
    list_sections,
)
from peer.extensions.collective.regions.report import list_network_clusters, read_cluster_report
from peer.extensions.collective.state_keys import CLUSTERS_REFRESH
from peer.extensions.collective.wire.summary import SPENDING_DAYS, list_links
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.forms.commands import list_halt_scopes
from peer.interfaces.web.graphs import Drawing, Edge, Node, draw_graph
from peer.interfaces.web.models import FormChoices, Page, Pages
from peer.trust.governance.authorization import get_authorization

MAX_DECIDED_VOTES = 5

# A refresh writes to the home, which reloads an open page. Without a pause, that never ends.
_REFRESH_PAUSE_MS = 10_000
_SCOPED_FORMS = (
    "halt",
    "charter goal add",
    "charter goal retire",
    "charter value add",
    "charter value retire",
)


def _list_votes(peer: Peer) -> list[Row]:
    proposals = sorted(list_votes(peer.local), key=lambda proposal: proposal.at, reverse=True)
    return [proposal.to_json() for proposal in proposals]


def _add_votes(peer: Peer, page: Page) -> Page:
    votes = _list_votes(peer)
    decided = [vote for vote in votes if vote["state"] != "open"]
    return page.with_values(
        team=page.values["team"] | {"votes": votes},
        records=page.values["records"] | {"vote": {vote["id"]: vote for vote in votes}},
        votes=[vote for vote in votes if vote not in decided[MAX_DECIDED_VOTES:]],
    )


def load_report(peer: Peer) -> Row:
    """Return the report of `read_cluster_report`, reading the folder unless it was just read."""
    clock = peer.local.clock
    refreshed_ms, _, warning = (peer.home.state.get(CLUSTERS_REFRESH) or "0").partition(" ")
    is_recent = abs(clock.wall_ms() - int(refreshed_ms)) < _REFRESH_PAUSE_MS
    report, peer.warning = read_cluster_report(peer.local, offline=is_recent)
    if is_recent:
        peer.warning = warning or None
    else:
        with peer.home.transaction(durable=False):
            peer.home.state.put(CLUSTERS_REFRESH, f"{clock.wall_ms()} {peer.warning or ''}")
    return report.to_json()


def add_clusters(peer: Peer, page: Page) -> Page:
    """Add the template variables about other clusters. `clusters` is empty without a link."""
    roster = get_authorization(peer.local).roster
    if roster is None or not list_links(roster):
        return page.with_values(clusters=[])
    report = load_report(peer)
    return page.with_values(
        clusters=report["clusters"],
        drawing=draw_clusters(report["clusters"]),
        is_outdated=peer.warning is not None,
        sections=list_sections(report),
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
    scopes = list_halt_scopes(peer)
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
        "network.top": "clusters.html",
    },
    choices={
        "charter vote cast": _list_vote_choices,
        **dict.fromkeys(_SCOPED_FORMS, _list_scope_choices),
    },
    revisions={"team.html": _add_votes, "network.html": add_clusters},
)
