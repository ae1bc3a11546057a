"""Who belongs to other clusters, by what their own stewards signed.

A member who carries shows in its folder who belongs to the other cluster, and to those from which
it brought mail (`peer.gossip.routing`). Whoever gets mail from one of them looks there, and after that
once a day. Shown is a chain of signed documents (`soma_protocol.governance.remote_roster`), so it does not
matter who shows it. None is forgotten: an older one, or one of another root, could take its place.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.governance.authorization import (
    apply_revocations,
    get_authorization,
    load_effective_documents,
)
from peer.storage.key_value import MEMBERS_SOURCE_PREFIX
from peer.storage.remote_peers import MEMBERS_PREFIX, MEMBERS_TIME_PREFIX, PUBLISHED_MEMBERS_PREFIX
from soma_protocol import limits
from soma_protocol.errors import RuleError, ShareError
from soma_protocol.governance.documents import DELEGATION, REVOCATION, ROSTER, scope_contains
from soma_registry import peer_folder
from soma_registry.interface import content_digest

if TYPE_CHECKING:
    from peer.core.context import Context
    from soma_protocol.governance.documents import Member, Roster

MAX_REMOTE_CLUSTERS = (
    1_000  # are kept, beside those that my own stewards name: others can invent any
)


def get_remote_member(peer: Context, address: str) -> Member | None:
    """The member of another cluster who has this full address, where that is proved."""
    name, _, cluster = address.partition("@")
    roster = get_remote_roster(peer, cluster)
    return None if roster is None else roster.get_member(name)


def get_remote_roster(peer: Context, cluster: str) -> Roster | None:
    """The members of another cluster, where they are proved."""
    return _verify_chain(peer, cluster, peer.home.state.get_bytes(MEMBERS_PREFIX + cluster))


def _verify_chain(peer: Context, cluster: str, data: bytes | None) -> Roster | None:
    from soma_protocol.governance.remote_roster import (
        verify_roster_chain,  # few clusters are linked
    )

    own = get_authorization(peer).roster
    if own is None or data is None:
        return None
    try:
        roster, trust = verify_roster_chain(data, cluster, own, peer.clock.wall_ms())
    except RuleError:
        return None
    return apply_revocations(trust, roster)


def refresh_remote_rosters(peer: Context) -> None:
    """Read once a day what is shown of every cluster that is known here."""
    state = peer.home.state
    for cluster in list(state.list_suffixes(MEMBERS_SOURCE_PREFIX)):
        by, _, looked = (state.get_text(MEMBERS_SOURCE_PREFIX + cluster) or "").partition(" ")
        if looked != str(state.age_days):
            with peer.home.transaction(durable=False):
                state.put(MEMBERS_SOURCE_PREFIX + cluster, f"{by} {state.age_days}")
            fetch_remote_roster(peer, cluster, by)


def fetch_remote_roster(peer: Context, cluster: str, bridge: str) -> None:
    """Keep what the member `by` shows of another cluster, where that is proved and no step back."""
    if cluster == peer.identity.cluster:
        return
    state = peer.home.state
    name = peer.short_name(bridge)
    try:
        data = peer_folder.fetch_roster_chain(peer.share, name, cluster)
    except ShareError:
        return
    known_ms = state.get_int(MEMBERS_TIME_PREFIX + cluster)
    if data != state.get_bytes(MEMBERS_PREFIX + cluster):
        roster = _verify_chain(peer, cluster, data)
        if roster is None or not _should_store_chain(peer, cluster, data, known_ms):
            return
        known_ms = max(known_ms, min(roster.at, peer.clock.wall_ms()))
    with peer.home.db.atomic():
        state.put_all({MEMBERS_PREFIX + cluster: data, MEMBERS_TIME_PREFIX + cluster: known_ms})
        state.put(MEMBERS_SOURCE_PREFIX + cluster, f"{name} {state.age_days}")


def _should_store_chain(peer: Context, cluster: str, data: bytes, known_ms: int) -> bool:
    """Whether it says more than what is kept: nobody can go back to members who are none now."""
    from soma_protocol.governance.remote_roster import can_replace_chain

    own = get_authorization(peer).roster
    kept = peer.home.state.get_bytes(MEMBERS_PREFIX + cluster)
    if own is None:
        return False
    if kept is None:
        return (
            bool(own.get_linked_root(cluster))
            or len(peer.home.state.list_suffixes(MEMBERS_PREFIX)) < MAX_REMOTE_CLUSTERS
        )
    return can_replace_chain(data, kept, own, peer.clock.wall_ms(), known_ms)


def publish_remote_rosters(
    peer: Context, remote: Context, direct_clusters: tuple[str, ...]
) -> None:
    """Show my cluster who belongs to that of my identity `other`, and to those behind it.

    `direct` are the clusters from which I carry. Once a day also where nothing is new: somebody may
    have deleted it.
    """
    from soma_protocol.governance.remote_roster import build_roster_chain

    source = remote.identity.cluster
    today = peer.home.state.age_days
    beyond = {*remote.home.state.list_suffixes(MEMBERS_PREFIX)} - {
        *direct_clusters,
        peer.identity.cluster,
    }
    documents = _collect_chain_documents(remote)
    for cluster in (source, *sorted(beyond)):
        rest = None if cluster == source else remote.home.state.get_bytes(MEMBERS_PREFIX + cluster)
        data = build_roster_chain(source, documents, rest)
        shown = f"{content_digest(data).hex()} {today} {peer.identity.share}"
        if len(data) <= limits.steward_bytes_max and (
            peer.home.state.get_text(PUBLISHED_MEMBERS_PREFIX + cluster) != shown
        ):
            peer_folder.write_roster_chain(peer.share, peer.name, cluster, data)
            with peer.home.transaction(durable=False):
                peer.home.state.put(PUBLISHED_MEMBERS_PREFIX + cluster, shown)


def _collect_chain_documents(peer: Context) -> list[bytes]:
    """All by which the members' list of my cluster holds, the first root first."""
    from soma_protocol.governance.remote_roster import scope_overlaps

    cluster = peer.identity.cluster
    documents = peer.home.documents
    found = load_effective_documents(peer.home, peer.identity.network, peer.clock.wall_ms())
    newest = [
        digest
        for (type_, scope), digest in found.newest.items()
        if type_ in (DELEGATION, ROSTER) and scope_contains(scope, cluster)
    ]
    revoked = [
        one for one in documents.list_by_type(REVOCATION) if scope_overlaps(one.scope, cluster)
    ]
    # Who revoked may be a steward no more: then a former delegation shows that it had the right.
    former = [
        one
        for one in documents.list_by_type(DELEGATION)
        if revoked and one.digest not in newest and scope_overlaps(one.scope, cluster)
    ]
    held = [*map(documents.get, (*found.roots, *newest)), *former, *revoked]
    return [one.data for one in held if one is not None]
