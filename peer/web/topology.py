"""How clusters hang together, as far as this home knows: it has a peer in each that it links."""

from __future__ import annotations

from peer.api.peer import Peer
from peer.core.text import Row
from peer.gossip.status import LinkStatus, list_link_statuses
from peer.governance.authorization import get_authorization
from peer.storage.paths import get_home_root, list_identities
from peer.web import charts


def build_topology(peer: Peer) -> Row:
    """The `links` of this home and a `map` of its clusters; nothing where there is only one."""
    home = get_home_root(peer.folder)
    here = peer.identity.cluster
    members = {one[1].cluster: one for one in list_identities(home, "peers", errors=[])}
    if len(members) < 2:
        return {"links": [], "map": None}
    found = list_link_statuses(home)
    groups = []
    for cluster in sorted(members, key=lambda one: (one != here, one)):
        with Peer(*members[cluster]) as there:
            states = "".join(
                charts.STATE_SYMBOLS.get(one.state, "-") for one in there.peers() if not one.left
            )
            if not get_authorization(there.context).is_mailbox:  # which is nobody's neighbour
                states = f"|{states}"
        groups.append((cluster, states, *_describe_link(found, here, cluster)))
    return {"links": found, "map": charts.draw_cluster_map(peer.name, groups)}


def _describe_link(
    link_ends: list[LinkStatus], local_cluster: str, remote_cluster: str
) -> tuple[str, bool]:
    """What crosses between two clusters, in words, and whether anything can."""
    if local_cluster == remote_cluster:
        return "you are here", True
    between = [
        end for end in link_ends if {end.source, end.cluster} == {local_cluster, remote_cluster}
    ]
    if any(end.carries for end in between):
        return "linked", True
    return ("the link waits" if between else "not linked"), False
