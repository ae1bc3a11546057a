"""The dashboard's page of the network: this machine's bridges, and this cluster's peers."""

from __future__ import annotations

from peer.agents.teammates.formatting import describe_kind, format_record
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.text import Row, format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.members import Member, list_members
from peer.interfaces.views.status import describe_invitations
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.models import Page, PageRequest
from peer.knowledge.gossip.status import list_link_statuses
from peer.trust.governance.authorization import get_authorization

MAX_LISTED_PEERS = 30
_STATES_WORST_FIRST = ("dead", "suspect", "halted", "late", "unknown", "alive", "revoked")


def build_network_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of the bridges, and of each peer with its liveness and its controls."""
    peers = _list_peer_rows(peer)
    mailboxes = get_authorization(peer.local).mailboxes
    others = [row for row in peers if not (row["is_self"] or row["name"] in mailboxes)]
    online = len([row for row in others if row["state"] in ("alive", "late")])
    member_count = sum(row["state"] != "revoked" for row in others)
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


def _list_peer_rows(peer: Peer) -> list[Row]:
    """Return template rows for the members, the unhealthy ones first and this machine last."""
    local = peer.local
    now_ms, authorization = local.clock.wall_ms(), get_authorization(local)
    mailboxes = authorization.mailboxes
    rows = [
        describe_member(member, now_ms)
        | {
            "address": local.full_address(member.name),  # A cluster may have its name.
            "is_self": member.name == local.name,
            "is_halted": bool(authorization.get_halts_for(local.full_address(member.name))),
        }
        # The heartbeats of a steward's machine are not read.
        | (
            {"liveness": "steward"}
            if member.name in mailboxes and member.last_seen_s is None
            else {}
        )
        for member in list_members(local)
        if not member.left
    ]
    order = _STATES_WORST_FIRST.index
    return sorted(rows, key=lambda row: (row["is_self"], order(row["state"]), row["name"]))


def describe_member(member: Member, now_ms: int) -> Row:
    """Return a member's JSON, with the phrases for its `liveness`, `place` and `topics`."""
    return member.to_json() | {
        "liveness": filters.describe_liveness(member, now_ms),
        "is_unhealthy": filters.is_silent(member),
        "place": describe_kind(member),
        "topics": format_record(member.record),
    }
