"""Report the state of each direction of a home's links.

A link consists of two identities in one home, each a member of a different cluster. Only the roster
of an identity's own cluster decides whether it may forward.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.home.storage.paths import list_identities
from peer.home.text import JsonModel, Row, format_timestamp
from peer.knowledge.gossip.link import find_partner_bridge, get_forwarding_budget
from peer.knowledge.storage.gossip import GossipStore
from peer.membership.pending_join import find_open_ticket
from peer.trust.governance.authorization import get_authorization, list_ended_links
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import ShareError
from soma_protocol.records import record, replace
from soma_protocol.relay import cluster_of, linked_clusters


@record
class LinkStatus(JsonModel):
    """The state of one direction of a gossip link between two clusters.

    Attributes:
        source: The cluster that items are forwarded from.
        cluster: The cluster that items are forwarded to.
        bridge: The bridge's name in `cluster`.
        waiting_for: The member of `cluster` that has yet to admit the bridge, if any.
        last_forwarded_at: When the bridge last forwarded an item.
        remaining_allowance: How many more items this week's budget allows.
        waiting: The `count` of queued items for each `reason`.
        other_bridges: Other bridges from the same source.
        error: The error that makes the shared folder unavailable, if any.
        active: Whether both directions are authorized, so that items are forwarded (LINK-8).
        local: Whether the bridge is in this home. If not, only its authorization is known.
        outage_since: When a tick first found the shared folder unavailable.
        requires_endorsement: Whether agents in `cluster` get these insights only once endorsed.
        via: The link folder, if this direction writes to one.
        has_ended: Whether all bridges have left, as they do when the other side removes the link.
        agents: The agents of `cluster`, if the caller has added them. Each has `name`, `machine`,
            `is_local`, `exports_insights` and `reads_linked_insights`.
    """

    source: str
    cluster: str
    bridge: str
    waiting_for: str | None = None
    last_forwarded_at: str | None = None
    remaining_allowance: int = 0
    waiting: tuple[Row, ...] = ()
    other_bridges: tuple[str, ...] = ()
    error: str | None = None
    active: bool = False
    local: bool = False
    outage_since: str | None = None
    requires_endorsement: bool = False
    via: str | None = None
    has_ended: bool = False
    agents: tuple[Row, ...] = ()


@contextmanager
def open_link_peers(
    home: str,
    cluster: str | None = None,
    errors: dict[str, str] | None = None,
    *,
    offline: bool = False,
) -> Iterator[list[LocalPeer]]:
    """Open and refresh a home's peers that could be bridges: no agents, and no former members.

    Args:
        home: The home directory.
        cluster: Only the peers of this cluster.
        errors: Receives the error of each peer whose shared folder is unavailable, by address.
        offline: Whether to rely on the results of their last ticks, and not read the folder.
    """
    with ExitStack() as stack:
        peers = []
        for folder, identity in list_identities(home, "peers", errors=[]):
            if cluster not in (None, identity.cluster) or find_host_folder(folder):
                continue
            peer = open_peer(folder, identity)
            stack.callback(peer.home.close)
            if peer.home.state.has(state_keys.HAS_LEFT):
                continue
            try:
                if not offline:
                    refresh_documents(peer, fail_fast=True)
                elif errors is not None and (outage := peer.home.problems.get_outage()):
                    errors[peer.address] = str(outage.text)
            except ShareError as error:
                if errors is not None:
                    errors[peer.address] = str(error)
            member = get_authorization(peer).find_member(peer.name)
            if member is None or member.active:
                peers.append(peer)
        yield peers


def list_link_statuses(home: str, *, offline: bool = False) -> list[LinkStatus]:
    """Return the status of each link direction in a home, then of bridges in other homes."""
    errors: dict[str, str] = {}
    statuses = []
    external = {}
    with open_link_peers(home, errors=errors, offline=offline) as peers:
        for peer in peers:
            roster = get_authorization(peer).roster
            for member in roster.members if roster and not peer.identity.partner else ():
                for source in linked_clusters(member.roles) if member.active else ():
                    external[source, peer.identity.cluster] = _build_external_status(peer, source)
            error = errors.get(peer.address)
            statuses += [_build_status(peer, each, error) for each in list_source_clusters(peer)]
    admitted = {(end.source, end.cluster) for end in statuses if end.waiting_for is None}
    for end in statuses:
        external.pop((end.source, end.cluster), None)
    return [
        replace(end, active={(end.source, end.cluster), (end.cluster, end.source)} <= admitted)
        for end in statuses
    ] + [end for _, end in sorted(external.items())]


def list_unused_bridges(home: str) -> list[str]:
    """Return the addresses of a home's bridge identities whose links no longer exist."""
    addresses = []
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.for_link and not identity.partner:
            peer = open_peer(folder, identity)
            with closing(peer.home):
                with suppress(ShareError):
                    refresh_documents(peer, fail_fast=True)
                is_needed = list_source_clusters(peer) or get_authorization(peer).is_mailbox
                if not is_needed and not peer.home.state.get(state_keys.HAS_LEFT):
                    addresses.append(identity.address)
    return addresses


def list_source_clusters(peer: LocalPeer) -> list[str]:
    """Return the clusters that a peer may forward from or has asked to forward from."""
    if peer.identity.bridge:
        return [cluster_of(peer.identity.bridge)]
    ticket = find_open_ticket(peer)
    return [ticket.link] if ticket and ticket.link else [*get_authorization(peer).linked_clusters]


def _list_bridges(peer: LocalPeer, source: str) -> list[str]:
    """Return the members of the peer's cluster that may forward from `source`."""
    roster = get_authorization(peer).roster
    return [
        member.name
        for member in (roster.members if roster else ())
        if member.active and source in linked_clusters(member.roles)
    ]


def _build_external_status(peer: LocalPeer, source: str) -> LinkStatus:
    """Describe a direction as far as the roster of its destination does."""
    roster = get_authorization(peer).roster
    links = (roster and roster.linked) or ()
    bridge, *others = _list_bridges(peer, source) or [peer.name]
    return LinkStatus(
        source=source,
        cluster=peer.identity.reached_cluster,
        has_ended=source in list_ended_links(peer.home, roster),
        bridge=bridge,
        other_bridges=tuple(others),
        requires_endorsement=any(
            link.requires_endorsement for link in links if link.cluster == source
        ),
    )


def _build_status(peer: LocalPeer, source: str, folder_error: str | None) -> LinkStatus:
    authorization = get_authorization(peer)
    home = peer.home
    bridges = _list_bridges(peer, source)
    is_authorized = authorization.member is not None and peer.name in bridges
    ticket = find_open_ticket(peer)
    waiting_for = ticket.admitter if ticket else None
    if peer.identity.partner and not (is_authorized and find_partner_bridge(peer)):
        waiting_for = peer.identity.partner
    last_forward_ms = home[GossipStore].get_last_forward_ms(peer.address)
    outage = home.problems.get_outage()
    used = home[GossipStore].count_forwarded(peer.address, source, home.state.age_days - 7)
    return replace(
        _build_external_status(peer, source),
        local=True,
        bridge=peer.name,
        waiting_for=waiting_for,
        via=peer.identity.share if peer.identity.partner else None,
        last_forwarded_at=None if last_forward_ms is None else format_timestamp(last_forward_ms),
        remaining_allowance=max(get_forwarding_budget(peer, source) - used, 0)
        if is_authorized
        else 0,
        waiting=tuple(
            {"reason": reason or "the next tick will check them", "count": count}
            for reason, count in home[GossipStore].count_pending(source).items()
        ),
        other_bridges=tuple(name for name in bridges if name != peer.name),
        error=folder_error,
        outage_since=format_timestamp(outage.since_ms) if folder_error and outage else None,
    )
