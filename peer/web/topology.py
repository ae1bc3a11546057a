"""The dashboard's map of the clusters in which this home has peers, and their links."""

from __future__ import annotations

from peer.api.peer import Peer
from peer.core.text import Row
from peer.gossip.status import LinkStatus, list_link_statuses
from peer.governance.authorization import get_authorization
from peer.storage.paths import get_home_root, list_identities
from peer.web import charts


def build_topology(peer: Peer) -> Row:
    """Return the dashboard's data on linked clusters: the status of each link, and a map.

    The template variables `links` and `map` are empty for a single cluster.
    """
    home = get_home_root(peer.folder)
    local_cluster = peer.identity.cluster
    members = {entry[1].cluster: entry for entry in list_identities(home, "peers", errors=[])}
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
            if not get_authorization(member.context).is_mailbox:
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
