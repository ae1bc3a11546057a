"""Create gossip links and report the state of each direction.

A link consists of two identities in one home, each a member of a different cluster. Each identity
stores which cluster it has asked to be linked with. Only the roster of its own cluster decides
whether it may forward.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from peer.kernel.base.agent_config import find_host_folder
from peer.kernel.base.clock import SystemClock, SystemEntropy
from peer.kernel.base.local_peer import LocalPeer, open_peer
from peer.kernel.base.shared_folder import fetch_marker
from peer.kernel.base.text import JsonModel, Row, format_timestamp
from peer.kernel.delivery.key_state import format_bridge_command
from peer.kernel.storage import state_keys
from peer.kernel.storage.knowledge.relays import PendingForward
from peer.kernel.storage.paths import Identity, get_identity_dir, list_identities
from peer.knowledge.gossip.link import get_forwarding_budget
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.pinning import format_root_fingerprint
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.verify_documents import verify_network_marker
from peer.trust.membership.join import JoinResult, join_network
from peer.trust.stewards.admission import make_link_role
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.governance.documents import LinkedCluster
from soma_protocol.records import record, replace
from soma_protocol.relay import linked_clusters

MAX_LISTED_PENDING = 20


@record
class LinkStatus(JsonModel):
    """The state of one direction of a gossip link between two clusters.

    Attributes:
        source: The cluster that items are forwarded from.
        cluster: The cluster that items are forwarded to.
        bridge: The bridge's name in `cluster`.
        admit_command: The command that a steward of `cluster` must run first, or None if the
            bridge is admitted and the root of `source` is pinned.
        last_forwarded_at: When the bridge last forwarded an item.
        remaining_allowance: How many more items this week's budget allows.
        waiting: Queued items, each with `id`, `kind`, `text`, `until` and `reason`.
        omitted: The number of queued items omitted from `waiting`.
        other_bridges: Other bridges from the same source.
        error: The error that makes the shared folder unavailable, if any.
        active: Whether both directions are authorized, so that items are forwarded (LINK-8).
        local: Whether the bridge is in this home. If not, only its authorization is known.
        outage_since: When a tick first found the shared folder unavailable.
        requires_endorsement: Whether agents in `cluster` get these insights only once endorsed.
        agents: The agents of `cluster`, if the caller has added them. Each has `name`, `machine`,
            `is_local`, `exports_insights` and `reads_linked_insights`.
    """

    source: str
    cluster: str
    bridge: str
    admit_command: str | None
    last_forwarded_at: str | None
    remaining_allowance: int
    waiting: tuple[Row, ...]
    omitted: int
    other_bridges: tuple[str, ...]
    error: str | None
    active: bool = False
    local: bool = True
    outage_since: str | None = None
    requires_endorsement: bool = False
    agents: tuple[Row, ...] = ()


def describe_link_exposure(home: str, sides: tuple[Identity, Identity]) -> str | None:
    """Return a warning if a link joins an encrypted cluster with an unencrypted one."""
    clusters = {}
    for side in sides:
        with _open_identity(_get_identity_dir(home, side), side) as peer:
            clusters[peer.is_encrypted] = side.cluster
    if len(clusters) == 1:
        return None
    return (
        f"{clusters[False]} is not encrypted, so the host of its shared folder can read the "
        f"knowledge that {clusters[True]} shares with it; direct messages stay encrypted"
    )


def create_link(home: str, local: tuple[str, Identity], path: str, name: str | None) -> JoinResult:
    """Join another cluster as a bridge and request a link in both directions.

    Idempotent. A steward's mailbox is not bound by a charter and must not forward, so for a mailbox
    a separate bridge identity is created in its cluster.

    Args:
        home: The home directory.
        local: The directory and identity of the peer in the local cluster.
        path: The shared folder of the other cluster.
        name: The bridge's name in the other cluster. Defaults to the name of an existing bridge, or
            else to the first label of the local cluster's name.

    Raises:
        UsageError: The two clusters cannot be linked. Errors of `join_network` also propagate.
    """
    local_identity = local[1]
    if find_host_folder(local[0]):
        raise UsageError("an agent cannot be a bridge", "leave out --as, and one is created")
    cluster, root = verify_network_marker(fetch_marker(path, home), None)
    if (cluster, root.hash) == (local_identity.cluster, local_identity.network):
        raise UsageError(f"{path} is your own cluster", "give the other cluster's shared folder")
    if cluster == local_identity.cluster:
        raise UsageError(
            f"the cluster in {path} and the cluster of {local_identity.name} are both called "
            f"{cluster}, but a link needs two different names; recreate one with `peer network "
            "create DIR --cluster NAME`"
        )
    for source, destination in (
        (cluster, local_identity.cluster),
        (local_identity.cluster, cluster),
    ):
        make_link_role(source, destination)
    if _is_mailbox(*local):
        bridge_name = _choose_bridge_name(home, cluster, local_identity.cluster)
        local_identity = _join_for_link(
            home, local_identity.share, bridge_name, local_identity.network
        ).identity
        local = _get_identity_dir(home, local_identity), local_identity
    name = name or _choose_bridge_name(home, local_identity.cluster, cluster)
    joined = _join_for_link(home, path, name)
    remote = _get_identity_dir(home, joined.identity), joined.identity
    for (folder, identity), counterpart in ((local, joined.identity), (remote, local_identity)):
        with _open_identity(folder, identity) as peer, peer.home.transaction():
            peer.home.state.put(
                state_keys.PENDING_LINK[counterpart.cluster],
                _read_root_fingerprint(home, counterpart),
            )
    return joined


def _join_for_link(home: str, path: str, name: str, root: str | None = None) -> JoinResult:
    return join_network(home, path, name, root, SystemClock(), SystemEntropy(), for_link=True)


def _read_root_fingerprint(home: str, identity: Identity) -> str:
    """Return the fingerprint of the newest root that a peer of this home trusts."""
    with _open_identity(_get_identity_dir(home, identity), identity) as peer:
        return format_root_fingerprint(get_authorization(peer).trust.hash)


def _get_identity_dir(home: str, identity: Identity) -> str:
    return get_identity_dir(home, "peers", identity.address, identity.network)


def _is_mailbox(folder: str, identity: Identity) -> bool:
    with _open_identity(folder, identity) as peer:
        with suppress(ShareError):
            refresh_documents(peer, fail_fast=True)  # The identity may not have ticked yet.
        return get_authorization(peer).is_mailbox


def _choose_bridge_name(home: str, linked_cluster: str, member_cluster: str) -> str:
    """Return the existing or a new name for a bridge to `linked_cluster` in `member_cluster`."""
    name = linked_cluster.partition(".")[0]
    taken = set()
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster == member_cluster:
            with _open_identity(folder, identity) as peer:
                if identity.for_link:
                    with suppress(ShareError):
                        refresh_documents(peer, fail_fast=True)
                if _is_former_member(peer):
                    taken.add(identity.name)
                elif linked_cluster in _list_source_clusters(peer):
                    return identity.name
                elif not identity.for_link:
                    taken.add(identity.name)
    names = [name, f"{name}-link", *(f"{name}-link{n}" for n in range(2, len(taken) + 2))]
    return next(candidate for candidate in names if candidate not in taken)


def _is_former_member(peer: LocalPeer) -> bool:
    """Return whether a peer has left its cluster, or has been revoked."""
    roster = get_authorization(peer).roster
    member = roster.get_member(peer.name) if roster else None
    return peer.home.state.has(state_keys.HAS_LEFT) or (member is not None and not member.active)


def list_link_statuses(home: str) -> list[LinkStatus]:
    """Return the status of each link direction in a home, then of bridges in other homes."""
    statuses = []
    external_bridges = dict[tuple[str, str], list[str]]()
    endorsed_links = set[tuple[str, str]]()
    with ExitStack() as stack:
        opened = [
            stack.enter_context(_open_identity(folder, identity))
            for folder, identity in list_identities(home, "peers", errors=[])
            if not find_host_folder(folder)  # An agent is never a bridge.
        ]
        peers = [peer for peer in opened if not peer.home.state.get(state_keys.HAS_LEFT)]
        for peer in peers:
            folder_error = None
            try:
                # A steward may have approved the link since the last tick.
                refresh_documents(peer, fail_fast=True)
            except ShareError as error:
                folder_error = str(error)
            if _is_former_member(peer):
                continue
            _clear_approved_requests(peer)
            roster = get_authorization(peer).roster
            for member in roster.members if roster else ():
                for source in linked_clusters(member.roles) if member.active else ():
                    external_bridges[source, peer.identity.cluster] = _list_bridges(peer, source)
            endorsed_links |= {
                (link.cluster, peer.identity.cluster)
                for link in (roster and roster.linked) or ()
                if link.requires_endorsement
            }
            for source in _list_source_clusters(peer):
                remote_identities = [other for other in peers if other.identity.cluster == source]
                statuses.append(_build_status(peer, source, remote_identities, folder_error))
    authorized = {
        (status.source, status.cluster) for status in statuses if status.admit_command is None
    }
    for status in statuses:
        external_bridges.pop((status.source, status.cluster), None)
    return [
        replace(
            status,
            active={(status.source, status.cluster), (status.cluster, status.source)} <= authorized,
            requires_endorsement=(status.source, status.cluster) in endorsed_links,
        )
        for status in statuses
    ] + [
        LinkStatus(
            source=source,
            cluster=cluster,
            bridge=names[0],
            admit_command=None,
            last_forwarded_at=None,
            remaining_allowance=0,
            waiting=(),
            omitted=0,
            other_bridges=tuple(names[1:]),
            error=None,
            local=False,
            requires_endorsement=(source, cluster) in endorsed_links,
        )
        for (source, cluster), names in sorted(external_bridges.items())
    ]


def cancel_link_request(home: str, first_cluster: str, second_cluster: str) -> bool:
    """Cancel the pending requests to link two clusters, in both directions.

    Args:
        home: The home directory.
        first_cluster: The name of one cluster.
        second_cluster: The name of the other cluster.

    Returns:
        False if no request was pending.
    """
    was_pending = False
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster in (first_cluster, second_cluster):
            source = second_cluster if identity.cluster == first_cluster else first_cluster
            with _open_identity(folder, identity) as peer:
                if source in peer.home.state.list_suffixes(state_keys.PENDING_LINK):
                    was_pending = True
                    with peer.home.transaction():
                        peer.home.state.delete(state_keys.PENDING_LINK[source])
    return was_pending


def list_unused_bridges(home: str) -> list[str]:
    """Return the addresses of a home's bridge identities whose links no longer exist."""
    addresses = []
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.for_link:
            with _open_identity(folder, identity) as peer:
                is_needed = _list_source_clusters(peer) or _is_mailbox(folder, identity)
                if not is_needed and not peer.home.state.get(state_keys.HAS_LEFT):
                    addresses.append(identity.address)
    return addresses


@contextmanager
def _open_identity(folder: str, identity: Identity) -> Iterator[LocalPeer]:
    peer = open_peer(folder, identity)
    with closing(peer.home):
        yield peer


def _list_source_clusters(peer: LocalPeer) -> list[str]:
    """Return the clusters that a peer may forward from or has asked to forward from."""
    return sorted(
        {
            *get_authorization(peer).linked_clusters,
            *peer.home.state.list_suffixes(state_keys.PENDING_LINK),
        }
    )


def _clear_approved_requests(peer: LocalPeer) -> None:
    """Delete approved link requests, so that a link that is revoked later is not pending again."""
    approved = {*get_authorization(peer).linked_clusters}.intersection(
        peer.home.state.list_suffixes(state_keys.PENDING_LINK)
    )
    if approved:
        with peer.home.transaction():
            for source in approved:
                peer.home.state.delete(state_keys.PENDING_LINK[source])


def _list_bridges(peer: LocalPeer, source: str) -> list[str]:
    """Return the members of the peer's cluster that may forward from `source`."""
    roster = get_authorization(peer).roster
    return [
        member.name
        for member in (roster.members if roster else ())
        if member.active and source in linked_clusters(member.roles)
    ]


def _find_link(peer: LocalPeer, source: str) -> LinkedCluster | None:
    roster = get_authorization(peer).roster
    links = (roster and roster.linked) or ()
    return next((link for link in links if link.cluster == source), None)


def _build_status(
    peer: LocalPeer, source: str, remote_identities: list[LocalPeer], folder_error: str | None
) -> LinkStatus:
    authorization = get_authorization(peer)
    home = peer.home
    bridges = _list_bridges(peer, source)
    is_authorized = authorization.member is not None and peer.name in bridges
    source_root = home.state.get(state_keys.PENDING_LINK[source])
    if remote_identities:
        source_root = format_root_fingerprint(get_authorization(remote_identities[0]).trust.hash)
    admit_command = None
    if source_root and not (is_authorized and _find_link(peer, source)):
        admit_command = format_bridge_command(peer, source, source_root)
    last_forward_ms = home.relays.get_last_forward_ms(peer.address)
    outage = home.problems.get_outage()
    used = home.relays.count_forwarded(peer.address, source, home.state.age_days - 7)
    queued = [pending for cluster, pending in home.relays.list_pending() if cluster == source]
    listed_ids = [pending.id for pending in queued[:MAX_LISTED_PENDING]]
    nodes = [
        node
        for remote in remote_identities
        for node in remote.home.knowledge.get_many(listed_ids).values()
    ]
    texts = {node.id: node.text for node in nodes}
    kinds = {node.id: node.kind for node in nodes}
    return LinkStatus(
        source=source,
        cluster=peer.identity.cluster,
        bridge=peer.name,
        admit_command=admit_command,
        last_forwarded_at=None if last_forward_ms is None else format_timestamp(last_forward_ms),
        remaining_allowance=max(get_forwarding_budget(authorization, source) - used, 0)
        if is_authorized
        else 0,
        waiting=tuple(
            {"id": pending.id, "kind": kinds.get(pending.id), "text": texts.get(pending.id, "")}
            | _describe_delay(peer, pending)
            for pending in queued[:MAX_LISTED_PENDING]
        ),
        omitted=max(len(queued) - MAX_LISTED_PENDING, 0),
        other_bridges=tuple(name for name in bridges if name != peer.name),
        error=folder_error,
        outage_since=format_timestamp(outage.since_ms) if folder_error and outage else None,
    )


def _describe_delay(peer: LocalPeer, pending: PendingForward) -> Row:
    """Return when a queued item is due (`until`) and why it was deferred (`reason`)."""
    due_wall_ms = peer.clock.wall_ms() - peer.age_ms + pending.due_ms
    return {
        "until": format_timestamp(due_wall_ms),
        "reason": pending.reason or "the item will be checked in the next tick",
    }
