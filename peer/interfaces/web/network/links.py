"""The links of the local cluster as the page Network draws them, with an arrow for each direction.

The roster names every link and its bridges, whose heartbeats show whether they run. Only a bridge
in this home also shows when it last forwarded an item.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peer.home.storage.paths import get_home_root, list_identities
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.network.members import Entry
from peer.knowledge.gossip.status import LinkStatus, list_link_statuses
from peer.trust.governance.authorization import get_authorization


class Direction(NamedTuple):
    """An arrow: its CSS class, its label, and the time of the last item if that is known."""

    tone: str
    label: str
    forwarded_at: str | None = None


class Link(NamedTuple):
    """A link to another `cluster`, with the local cluster's bridges and both directions."""

    cluster: str
    bridges: Sequence[Entry]
    outgoing: Direction
    incoming: Direction


def list_links(peer: Peer, entries: Sequence[Entry]) -> list[Link]:
    """Return the links that the roster or this home's bridges know, by the cluster's name."""
    local, home = peer.identity.cluster, get_home_root(peer.folder)
    identities = [identity for _, identity in list_identities(home, "peers", errors=[])]
    has_bridge = any(identity.cluster != local or identity.partner for identity in identities)
    statuses = {
        (status.source, status.cluster): status
        for status in (list_link_statuses(home, offline=True) if has_bridge else ())
        if status.local and local in (status.source, status.cluster)
    }
    roster = get_authorization(peer.local).roster
    clusters = {link.cluster for link in (roster and roster.linked) or ()}
    clusters.update(name for pair in statuses for name in pair)
    clusters.update(name for each in entries if not each.is_former for name in each.clusters)
    links = []
    for cluster in sorted(clusters - {local}):
        bridges = [
            entry for entry in entries if cluster in entry.clusters and entry.state != "revoked"
        ]
        ends = statuses.get((local, cluster)), statuses.get((cluster, local))
        links.append(Link(cluster, bridges, *_describe_directions(ends, bridges)))
    return links


def _describe_directions(
    ends: Sequence[LinkStatus | None], bridges: Sequence[Entry]
) -> list[Direction]:
    """Describe both directions. An obstacle at either end stops both (LINK-8)."""
    known = [end for end in ends if end]
    present = [bridge for bridge in bridges if not bridge.is_former]
    if any(end.has_ended for end in known) or (bridges and not present):
        return [Direction("neutral", "ended")] * 2
    if admitter := next((end.waiting_for for end in known if end.waiting_for), None):
        return [Direction("warn", f"waiting for {admitter}")] * 2
    if any(end.error for end in known):
        return [Direction("bad", "folder unavailable")] * 2
    if not present:
        return [Direction("warn", "no bridge")] * 2
    if not any(bridge.tone == "good" for bridge in present):
        return [Direction(present[0].tone, f"bridge: {present[0].state}")] * 2
    return [Direction("good", "open", end.last_forwarded_at if end else None) for end in ends]
