"""The dashboard's page of the network: the clusters with their links, and this cluster's peers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.extensions.collective.api import Regions
from peer.extensions.collective.regions.formatting import (
    describe_summary,
    format_figures,
    list_sections,
)
from peer.extensions.collective.wire.summary import SPENDING_DAYS, list_links
from peer.extensions.pools.views import list_pools
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.status import describe_pool
from peer.interfaces.views.models import Neighbour
from peer.interfaces.views.status import describe_invitations
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.graphs import Drawing, Edge, Node, draw_graph
from peer.interfaces.web.models import Page, PageRequest
from peer.kernel.base.text import Row, format_count
from peer.kernel.storage import state_keys
from peer.kernel.storage.paths import get_home_root, list_identities
from peer.knowledge.gossip.status import list_link_statuses
from peer.trust.governance.authorization import get_authorization
from soma_protocol.records import replace

MAX_LISTED_PEERS = 30
_STATES_WORST_FIRST = ("dead", "suspect", "halted", "late", "unknown", "alive", "revoked")
# A refresh writes to the home, which reloads an open page. Without a pause, that never ends.
_REFRESH_PAUSE_MS = 10_000


def load_report(peer: Peer) -> Row:
    """Return the report of `Regions.clusters`, reading the folder unless it was just read."""
    clock = peer.local.clock
    refreshed_ms, _, warning = (peer.home.state.get(state_keys.CLUSTERS_REFRESH) or "0").partition(
        " "
    )
    is_recent = abs(clock.wall_ms() - int(refreshed_ms)) < _REFRESH_PAUSE_MS
    report = Regions(peer).clusters(offline=is_recent)
    if is_recent:
        peer.warning = warning or None
    else:
        with peer.home.transaction(durable=False):
            peer.home.state.put(
                state_keys.CLUSTERS_REFRESH, f"{clock.wall_ms()} {peer.warning or ''}"
            )
    return report.to_json()


def build_network_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of the clusters, and of each peer with its liveness and its controls."""
    peers = _list_peer_rows(peer, peer.peers())
    online = len([row for row in peers if row["state"] in ("alive", "late")])
    member_count = sum(row["state"] != "revoked" for row in peers)
    title = (
        f"{online} of {format_count(member_count, 'peer', group_digits=True)} online."
        if member_count
        else "No other peers yet."
    )
    pools = list_pools(peer.local)
    if pools and not member_count:
        worker_count = sum(len(pool["workers"]) for pool in pools)
        title = f"{format_count(worker_count, 'pool worker')} running."
    values = {
        "peers": peers,
        "listed": peers if "all" in request.query else peers[:MAX_LISTED_PEERS],
        "pools": [describe_pool(pool) for pool in pools],
        "invitations": describe_invitations(peer.local),
        "steward": stewards.find_local_steward(peer),
    }
    return Page("network.html", "Network", title, values | _describe_clusters(peer))


def _list_peer_rows(peer: Peer, neighbours: Sequence[Neighbour]) -> list[Row]:
    """Return template rows for the other members, the unhealthy ones first."""
    histories = peer.liveness_history()
    now_ms = peer.local.clock.wall_ms()
    rows = [
        neighbour.to_json()
        | {
            "history": histories.get(neighbour.name, ""),
            "liveness": filters.describe_liveness(neighbour, now_ms),
            "is_unhealthy": filters.is_silent(neighbour),
        }
        for neighbour in _apply_current_halts(peer, neighbours)
        if not neighbour.left
    ]
    return sorted(rows, key=lambda row: (_STATES_WORST_FIRST.index(row["state"]), row["name"]))


def _apply_current_halts(peer: Peer, neighbours: Sequence[Neighbour]) -> Iterator[Neighbour]:
    """Update the neighbours' states with the halts and resumes signed since the last tick."""
    auth = get_authorization(peer.local)
    for neighbour in neighbours:
        is_halted = bool(
            auth.all_halts and auth.get_halts_for(peer.local.full_address(neighbour.name))
        )
        if is_halted != (neighbour.state == "halted"):
            yield replace(neighbour, state="halted" if is_halted else "unknown")
        else:
            yield neighbour


def _describe_clusters(peer: Peer) -> Row:
    """Return the template variables about other clusters. `clusters` is empty without a link."""
    home = get_home_root(peer.folder)
    identities = list_identities(home, "peers", errors=[])
    has_bridge = any(identity.cluster != peer.identity.cluster for _, identity in identities)
    values: Row = {"clusters": [], "links": list_link_statuses(home) if has_bridge else []}
    roster = get_authorization(peer.local).roster
    if roster is None or not list_links(roster):
        return values
    report = load_report(peer)
    return values | {
        "clusters": report["clusters"],
        "drawing": draw_clusters(report["clusters"]),
        "is_outdated": peer.warning is not None,
        "sections": list_sections(report),
        "spending_days": SPENDING_DAYS,
        "format_figures": format_figures,
        "describe_summary": describe_summary,
    }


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
