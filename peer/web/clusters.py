"""The dashboard's page of all reachable clusters, and its map of this home's links."""

from __future__ import annotations

from collections import Counter

from peer.api.peer import Peer
from peer.core.agent_config import find_host_folder
from peer.core.text import Row, format_count
from peer.formatting.clusters import describe_summary, format_figures, list_sections
from peer.gossip.status import LinkStatus, list_link_statuses
from peer.governance.authorization import get_authorization
from peer.storage import state_keys
from peer.storage.paths import get_home_root, list_identities
from peer.web import charts
from peer.web.models import Page, PageRequest
from soma_protocol.summary import SPENDING_DAYS

# A refresh writes to the home, which reloads an open page. Without a pause, that never ends.
_REFRESH_PAUSE_MS = 10_000


def load_report(peer: Peer) -> Row:
    """Return the report of `Peer.clusters`, reading the shared folder unless it was just read."""
    clock = peer.local.clock
    refreshed_ms, _, warning = (peer.home.state.get(state_keys.CLUSTERS_REFRESH) or "0").partition(
        " "
    )
    is_recent = abs(clock.wall_ms() - int(refreshed_ms)) < _REFRESH_PAUSE_MS
    report = peer.clusters(offline=is_recent)
    if is_recent:
        peer.warning = warning or None
    else:
        with peer.home.transaction(durable=False):
            peer.home.state.put(
                state_keys.CLUSTERS_REFRESH, f"{clock.wall_ms()} {peer.warning or ''}"
            )
    return report.to_json()


def build_clusters_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with each cluster's health, critical alerts and spending."""
    report = load_report(peer)
    counts = Counter(cluster["health"] for cluster in report["clusters"])
    states = ", ".join(
        f"{count}\N{NO-BREAK SPACE}{health}" for health, count in sorted(counts.items())
    )
    values: Row = {
        "clusters": report["clusters"],
        "is_outdated": peer.warning is not None,
        "sections": list_sections(report),
        "spending_days": SPENDING_DAYS,
        "format_figures": format_figures,
        "describe_summary": describe_summary,
    }
    title = f"{format_count(counts.total(), 'cluster')}: {states}." if counts else "No clusters."
    return Page("clusters.html", "Network", title, values)


def build_topology(peer: Peer) -> Row:
    """Return the dashboard's data on linked clusters: the status of each link, and a map.

    The template variables `links` and `map` are empty for a single cluster.
    """
    home = get_home_root(peer.folder)
    local_cluster = peer.identity.cluster
    members = {
        entry[1].cluster: entry
        for entry in list_identities(home, "peers", errors=[])
        if not find_host_folder(entry[0])
    }
    if len(members) < 2:
        return {"links": [], "map": None}
    links = list_link_statuses(home)
    clusters = []
    for cluster in sorted(members, key=lambda name: (name != local_cluster, name)):
        with Peer(*members[cluster]) as member:
            states = "".join(
                charts.STATE_SYMBOLS.get(neighbour.state, "-")
                for neighbour in member.peers()
                if not neighbour.left
            )
            # Count the member itself, unless it is a mailbox.
            if not get_authorization(member.local).is_mailbox:
                states = f"|{states}"
        clusters.append((cluster, states, *_describe_link(links, local_cluster, cluster)))
    return {"links": links, "map": charts.draw_cluster_map(peer.name, clusters)}


def _describe_link(
    link_ends: list[LinkStatus], local_cluster: str, remote_cluster: str
) -> tuple[str, bool]:
    """Return a label for the link between two clusters, and whether it forwards items."""
    if local_cluster == remote_cluster:
        return "you are here", True
    between = [
        end for end in link_ends if {end.source, end.cluster} == {local_cluster, remote_cluster}
    ]
    if any(end.active for end in between):
        return "linked", True
    return ("link pending" if between else "not linked"), False
