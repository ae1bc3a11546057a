"""The dashboard's page of the network: this machine's bridges, and this cluster's peers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.bus.health.liveness import UNRESPONSIVE_STATES
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.text import Row, format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.models import Neighbour
from peer.interfaces.views.status import describe_invitations, list_neighbours
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.models import Page, PageRequest
from peer.knowledge.gossip.status import list_link_statuses
from peer.trust.governance.authorization import get_authorization
from soma_protocol.records import replace

MAX_LISTED_PEERS = 30
_STATES_WORST_FIRST = ("dead", "suspect", "halted", "late", "unknown", "alive", "revoked")


def build_network_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of the bridges, and of each peer with its liveness and its controls."""
    peers = _list_peer_rows(peer, list_neighbours(peer.local))
    online = len([row for row in peers if row["state"] in ("alive", "late")])
    member_count = sum(row["state"] != "revoked" for row in peers)
    title = (
        f"{online} of {format_count(member_count, 'peer', group_digits=True)} online."
        if member_count
        else "No other peers yet."
    )
    home = get_home_root(peer.folder)
    identities = list_identities(home, "peers", errors=[])
    has_bridge = any(identity.cluster != peer.identity.cluster for _, identity in identities)
    values = {
        "peers": peers,
        "listed": peers if "all" in request.query else peers[:MAX_LISTED_PEERS],
        "member_count": member_count,
        "links": list_link_statuses(home) if has_bridge else [],
        "notes": describe_invitations(peer.local),
        "steward": stewards.find_local_steward(peer),
    }
    return Page("network.html", "Network", title, values)


def _list_peer_rows(peer: Peer, neighbours: Sequence[Neighbour]) -> list[Row]:
    """Return template rows for the other members, the unhealthy ones first."""
    now_ms = peer.local.clock.wall_ms()
    rows = [
        neighbour.to_json()
        | {
            "address": peer.local.full_address(neighbour.name),  # A cluster may have its name.
            "liveness": filters.describe_liveness(neighbour, now_ms),
            "is_halted": _is_halted(peer, neighbour),
            "is_unhealthy": filters.is_silent(neighbour),
        }
        for neighbour in _apply_current_halts(peer, neighbours)
        if not neighbour.left
    ]
    return sorted(rows, key=lambda row: (_STATES_WORST_FIRST.index(row["state"]), row["name"]))


def _is_halted(peer: Peer, neighbour: Neighbour) -> bool:
    auth = get_authorization(peer.local)
    return bool(auth.all_halts and auth.get_halts_for(peer.local.full_address(neighbour.name)))


def _apply_current_halts(peer: Peer, neighbours: Sequence[Neighbour]) -> Iterator[Neighbour]:
    """Update the neighbours' states with the halts and resumes signed since the last tick."""
    for neighbour in neighbours:
        is_halted = _is_halted(peer, neighbour)
        if neighbour.state not in UNRESPONSIVE_STATES and is_halted != (
            neighbour.state == "halted"
        ):
            yield replace(neighbour, state="halted" if is_halted else "unknown")
        else:
            yield neighbour
