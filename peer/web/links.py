"""How clusters hang together, as far as this home knows: it has a peer in each that it links."""

from __future__ import annotations

from peer.api.peer import Peer
from peer.core.rows import Row
from peer.governance.in_force import authorization
from peer.links.ends import End, ends
from peer.storage.paths import home_of, identities
from peer.web import pictures


def linked(peer: Peer) -> Row:
    """The `links` of this home and a `map` of its clusters; nothing where there is only one."""
    home, here = home_of(peer.folder), peer.identity.cluster
    members = {one[1].cluster: one for one in identities(home, "peers", faults=[])}
    if len(members) < 2:
        return {"links": [], "map": None}
    found = ends(home)
    groups = []
    for cluster in sorted(members, key=lambda one: (one != here, one)):
        with Peer(*members[cluster]) as there:
            states = "".join(
                pictures.LETTERS.get(one.state, "-") for one in there.peers() if not one.left
            )
            if not authorization(there.running).is_mailbox:  # which is nobody's neighbour
                states = f"|{states}"
        groups.append((cluster, states, *_way(found, here, cluster)))
    return {"links": found, "map": pictures.clusters(peer.name, groups)}


def _way(found: list[End], here: str, there: str) -> tuple[str, bool]:
    """What crosses between two clusters, in words, and whether anything can."""
    if here == there:
        return "you are here", True
    between = [end for end in found if {end.source, end.cluster} == {here, there}]
    if any(end.carries for end in between):
        return "linked", True
    return ("the link waits" if between else "not linked"), False
