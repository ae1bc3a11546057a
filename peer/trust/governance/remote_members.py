"""Track the members of other clusters, as signed by those clusters' own stewards.

A bridge publishes, in its own folder, the roster of the linked cluster and of every cluster known
behind it. Below a region, it publishes only the rosters that its cluster has needed. A peer fetches
a roster whenever it receives mail or knowledge from that cluster, or a summary that needs it, and
once a day after that.

A roster is published as a chain of signed documents (`soma_protocol.governance.remote_roster`), so
the bridge need not be trusted. Stored chains are never deleted, because an older chain, or one
under another root, could then replace them. Chains share their first hops, so a home stores the
proof of each hop once.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection
from typing import TYPE_CHECKING

from peer.home.effective_documents import (
    apply_revocations,
    load_effective_documents,
    load_signed_roster,
)
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization, list_ended_links
from soma_protocol import canonical, limits
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError, ShareError, ShareUnavailableError
from soma_protocol.governance.documents import (
    DELEGATION,
    LINK_ROLE_PREFIX,
    REVOCATION,
    ROSTER,
    VALID_STATES,
    is_below,
    scope_contains,
)
from soma_protocol.governance.terms import list_paired_keys
from soma_protocol.governance.tickets import parse_admission
from soma_protocol.relay import linked_clusters
from soma_registry import layout, peer_folder
from soma_registry.batch import get_batching
from soma_registry.interface import content_digest

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from soma_protocol.governance.documents import Member, Roster

# Remote stewards can invent any number of clusters. Those that the local roster links are exempt.
MAX_REMOTE_CLUSTERS = 1_000
_PROOF_DIGEST_BYTES = 20


def list_open_links(home: Home, roster: Roster | None) -> frozenset[str]:
    """Return the directly linked clusters whose insights may enter turns on reputation alone.

    Such a cluster has a pinned root and an active bridge, and needs no endorsements (LINK-32).
    """
    if roster is None or not roster.linked:
        return frozenset()
    roles = {role for member in roster.members if member.active for role in member.roles}
    return frozenset(
        link.cluster
        for link in roster.linked
        if LINK_ROLE_PREFIX + link.cluster in roles and not link.requires_endorsement
    ).difference(list_ended_links(home, roster))


def get_remote_member(peer: LocalPeer, address: str) -> Member | None:
    """Return the verified roster entry of a peer in another cluster, or None if there is none."""
    name, _, cluster = address.partition("@")
    roster = get_remote_roster(peer, cluster)
    return None if roster is None else roster.get_member(name)


def find_encryption_key(peer: LocalPeer, address: str) -> str | None:
    """Return the newest active encryption key of a local or remote member, if one is known.

    Only signed rosters count, because a bridge could substitute any other key.
    """
    # Deferred: the prompt hook imports this module, and must not load `cryptography`.
    from peer.home.encryption.keyring import find_member_key
    from soma_protocol.file_encryption import can_encrypt

    name = peer.short_name(address)
    if "@" not in name:
        own_cluster_key = find_member_key(peer, name)
        return own_cluster_key if own_cluster_key and can_encrypt(own_cluster_key) else None
    member = get_remote_member(peer, address)
    keys = [key.encryption for key in (member.keys if member else ()) if key.state == "active"]
    return next((key for key in reversed(keys) if key and can_encrypt(key)), None)


def get_remote_roster(peer: LocalPeer, cluster: str) -> Roster | None:
    """Return the verified roster of another cluster, or None if no valid one is stored."""
    return _verify_chain(peer, cluster, _load_proofs(peer.home, cluster))


def _load_proofs(home: Home, cluster: str) -> list[bytes]:
    """Return the proofs of a cluster's stored chain, nearest first."""
    digests = home.state.get(state_keys.REMOTE_ROSTER[cluster])
    stored = [home.state.get(state_keys.ROSTER_PROOF[digest]) for digest in (digests or "").split()]
    # Another process may have replaced the chain between the two reads.
    if None in stored and home.state.get(state_keys.REMOTE_ROSTER[cluster]) != digests:
        return _load_proofs(home, cluster)
    return [zlib.decompress(proof) for proof in stored if proof]


def _join_proofs(proofs: list[bytes]) -> bytes:
    return b'{"clusters":[' + b",".join(proofs) + b"]}"


@memoized
def _compress_proof(proof: bytes) -> bytes:
    return zlib.compress(proof)


def store_proofs(home: Home, cluster: str, proofs: list[bytes]) -> None:
    """Store a chain, and delete the proofs that no chain uses any more. Needs a transaction."""
    state = home.state
    digests = [
        canonical.encode_base32(content_digest(proof)[:_PROOF_DIGEST_BYTES]) for proof in proofs
    ]
    for digest, proof in zip(digests, proofs, strict=True):
        if not state.has(state_keys.ROSTER_PROOF[digest]):
            state.put(state_keys.ROSTER_PROOF[digest], _compress_proof(proof))
    previous = (state.get(state_keys.REMOTE_ROSTER[cluster]) or "").split()
    state.put(state_keys.REMOTE_ROSTER[cluster], " ".join(digests))
    if previous and previous != digests:
        state.put(state_keys.ROSTER_UPDATES, state.get(state_keys.ROSTER_UPDATES) + 1)
    for digest in sorted({*previous} - {*digests}):
        clusters = state.list_suffixes(state_keys.REMOTE_ROSTER)
        if not any(digest in str(state.get(state_keys.REMOTE_ROSTER[name])) for name in clusters):
            state.delete(state_keys.ROSTER_PROOF[digest])


class ForwardedAuthors:
    """Checks the authors of forwarded items against the rosters of their own clusters (LINK-20).

    A bridge can sign an item with a key of its own and name any author. Each cluster's roster is
    verified once, so an instance must not outlive one query.
    """

    def __init__(self, home: Home, local_roster: Roster | None, now_ms: int) -> None:
        self._home = home
        self._local_roster = local_roster
        self._now_ms = now_ms
        self._rosters: dict[str, Roster | None] = {}

    def is_valid_signer(self, author: str, key: str) -> bool:
        """Return whether the stewards of another cluster list a key for one of its members."""
        name, _, cluster = author.partition("@")
        if cluster not in self._rosters:
            proofs = _load_proofs(self._home, cluster)
            self._rosters[cluster] = _verify_roster(
                self._local_roster, cluster, proofs, self._now_ms
            )
        roster = self._rosters[cluster]
        member = None if roster is None else roster.get_member(name)
        return member is not None and member.get_key_state(key) in VALID_STATES

    def is_unverified(self, item_id: str, author: str) -> bool:
        """Return whether an item was forwarded, and its author rests on the bridge's word alone."""
        keys = self._home.nodes.get_forwarded_keys([item_id]).get(item_id)
        return keys is not None and not any(self.is_valid_signer(author, key) for key in keys)

    def label_author(self, item_id: str, author: str) -> str:
        """Return the name of an item's author for display, with a mark if it is unverified."""
        return f"{author} (unverified)" if self.is_unverified(item_id, author) else author


def _verify_chain(peer: LocalPeer, cluster: str, proofs: list[bytes]) -> Roster | None:
    return _verify_roster(get_authorization(peer).roster, cluster, proofs, peer.clock.wall_ms())


def _verify_roster(
    local_roster: Roster | None, cluster: str, proofs: list[bytes], now_ms: int
) -> Roster | None:
    """Verify a roster chain and return its roster with revocations applied, or None if invalid."""
    # Deferred: most clusters have no links, and an idle tick should not load this module.
    from soma_protocol.governance.remote_roster import verify_roster_chain

    if local_roster is None or not proofs:
        return None
    try:
        roster, trust = verify_roster_chain(proofs, cluster, local_roster, now_ms)
    except RuleError:
        return None
    return apply_revocations(trust, roster)


def refresh_remote_rosters(peer: LocalPeer) -> None:
    """Fetch each known remote cluster's roster from the peer that links to it, at most daily."""
    state = peer.home.state
    for cluster in list(state.list_suffixes(state_keys.REMOTE_ROSTER_SOURCE)):
        bridge, _, last_fetch_day = (
            state.get(state_keys.REMOTE_ROSTER_SOURCE[cluster]) or ""
        ).partition(" ")
        if last_fetch_day != str(state.age_days):
            with peer.home.transaction(durable=False):
                state.put(state_keys.REMOTE_ROSTER_SOURCE[cluster], f"{bridge} {state.age_days}")
            # Another bridge to the region may have taken over.
            for name in dict.fromkeys((bridge, *_list_region_bridges(peer))):
                fetch_remote_roster(peer, cluster, name)


def _list_region_bridges(peer: LocalPeer) -> list[str]:
    """Return the names of the active members that link the local cluster to a region above it."""
    roster = get_authorization(peer).roster
    return [
        member.name
        for member in (roster.members if roster else ())
        for role in member.roles
        if role.startswith(LINK_ROLE_PREFIX)
        and is_below(peer.identity.cluster, role.removeprefix(LINK_ROLE_PREFIX))
        and member.active
    ]


def fetch_author_roster(peer: LocalPeer, cluster: str, bridge: str) -> None:
    """Fetch the roster that verifies a forwarded item, and retry daily if it is not there yet.

    A stored roster may predate the item's author. Must be called inside a transaction. The
    arguments are those of `fetch_remote_roster`.
    """
    track_remote_roster(peer, cluster, bridge)
    fetch_remote_roster(peer, cluster, bridge)


def track_remote_roster(peer: LocalPeer, cluster: str, bridge: str) -> None:
    """Record that a cluster's roster is needed, and is fetched daily from the member `bridge`.

    Must be called inside a transaction.
    """
    state = peer.home.state
    if (
        not state.has(state_keys.REMOTE_ROSTER_SOURCE[cluster])
        and len(state.list_suffixes(state_keys.REMOTE_ROSTER_SOURCE)) < MAX_REMOTE_CLUSTERS
    ):
        state.put(
            state_keys.REMOTE_ROSTER_SOURCE[cluster], f"{peer.short_name(bridge)} {state.age_days}"
        )


def fetch_missing_rosters(peer: LocalPeer) -> None:
    """Fetch the roster of each directly linked cluster from its bridges, unless it is stored."""
    roster = get_authorization(peer).roster
    for member in roster.members if roster else ():
        for cluster in linked_clusters(member.roles) if member.active else ():
            if get_remote_roster(peer, cluster) is None:
                fetch_remote_roster(peer, cluster, member.name)


def fetch_remote_roster(peer: LocalPeer, cluster: str, bridge: str) -> None:
    """Fetch another cluster's roster from the peer that links to it (`bridge`).

    The roster is stored if it is valid and is not a rollback to an older one. If the shared folder
    is unavailable, the next tick fetches the roster of a known cluster again.

    Args:
        peer: The local peer.
        cluster: The name of the remote cluster.
        bridge: The name or address of the local member that publishes the roster.
    """
    if cluster == peer.identity.cluster:
        return
    state = peer.home.state
    name = peer.short_name(bridge)
    source_key = state_keys.REMOTE_ROSTER_SOURCE[cluster]
    try:
        data = peer_folder.fetch_roster_chain(peer.share, name, cluster)
    except ShareError as error:
        if isinstance(error, ShareUnavailableError) and state.has(source_key):
            with peer.home.db.atomic():
                state.put(source_key, name)
        return
    stored = _load_proofs(peer.home, cluster)
    if (stored and data == _join_proofs(stored)) or _accept_chain(peer, cluster, data):
        with peer.home.db.atomic():
            state.put(source_key, f"{name} {state.age_days}")


def _accept_chain(peer: LocalPeer, cluster: str, data: bytes) -> bool:
    """Store an encoded chain if it is valid and no rollback, and return whether it was stored."""
    from soma_protocol.governance.remote_roster import split_roster_chain

    try:
        proofs = split_roster_chain(data)
    except RuleError:
        return False
    latest_roster_ms = peer.home.state.get(state_keys.REMOTE_ROSTER_AT[cluster])
    roster = _verify_chain(peer, cluster, proofs)
    if roster is None or not _should_store_chain(peer, cluster, proofs, latest_roster_ms):
        return False
    latest_roster_ms = max(latest_roster_ms, min(roster.at, peer.clock.wall_ms()))
    with peer.home.db.atomic():
        store_proofs(peer.home, cluster, proofs)
        peer.home.state.put(state_keys.REMOTE_ROSTER_AT[cluster], latest_roster_ms)
        if is_below(cluster, peer.identity.cluster):
            member_count = sum(member.active for member in roster.members)
            peer.home.state.put(state_keys.REMOTE_MEMBER_COUNT[cluster], member_count)
    return True


def _should_store_chain(
    peer: LocalPeer, cluster: str, proofs: list[bytes], latest_roster_ms: int
) -> bool:
    """Return whether a verified chain may be stored without a rollback or exceeding the limit."""
    from soma_protocol.governance.remote_roster import can_replace_chain

    local_roster = get_authorization(peer).roster
    stored = _load_proofs(peer.home, cluster)
    if local_roster is None:
        return False
    if _is_claimed_from_below(peer, cluster, canonical.decode(proofs[0])["cluster"]):
        return False
    if not stored:
        return (
            bool(local_roster.get_linked_root(cluster))
            or len(peer.home.state.list_suffixes(state_keys.REMOTE_ROSTER)) < MAX_REMOTE_CLUSTERS
        )
    return can_replace_chain(proofs, stored, local_roster, peer.clock.wall_ms(), latest_roster_ms)


def _is_claimed_from_below(peer: LocalPeer, cluster: str, voucher: str) -> bool:
    """Return whether a lower cluster vouches for a name in another branch of its hierarchy.

    The first chain fixes a name's root, so it could otherwise shut the real one out (LINK-127).
    """
    is_same_hierarchy = cluster.rpartition(".")[2] == voucher.rpartition(".")[2]
    is_own_branch = cluster == voucher or is_below(cluster, voucher)
    return is_below(voucher, peer.identity.cluster) and is_same_hierarchy and not is_own_branch


def publish_remote_rosters(
    peer: LocalPeer,
    remote: LocalPeer,
    direct_clusters: tuple[str, ...],
    needed: Collection[str] = (),
) -> None:
    """Publish the rosters of a linked cluster, and of those behind it, for local peers to read.

    If the linked cluster is a region above the local one, a roster from behind it is published only
    if it is `needed`, or if `peer` has ever needed it (LINK-150).

    Unchanged rosters are rewritten once a day in case they were deleted.

    Args:
        peer: The bridge's identity in the cluster where the rosters are published.
        remote: The bridge's identity in the linked cluster.
        direct_clusters: The clusters that this bridge links directly, which need no indirect chain.
        needed: The clusters whose items or summaries the bridge is about to publish.

    Raises:
        ShareError: A roster could not be written.
    """
    state = peer.home.state
    source = remote.identity.reached_cluster
    if not peer.share.can_write(layout.roster_chain_path(peer.name, source)):
        return
    clusters = _select_indirect_clusters(peer, remote, direct_clusters, needed)
    # A link folder's own roster proves nothing, so the partner's chains are passed on unchanged.
    documents = [] if remote.identity.partner else _collect_chain_documents(remote)
    admissions, terms = _collect_admissions(remote), _collect_terms(remote)
    prefix = content_digest(b"".join((*documents, *admissions, *terms, peer.share_stamp.encode())))
    remote_state = remote.home.state
    updates = remote_state.get(state_keys.ROSTER_UPDATES)
    has_source = remote_state.has(state_keys.REMOTE_ROSTER[source])
    inputs = (remote_state.epoch, f"{updates} {has_source}", *clusters)
    stamp = content_digest(prefix + " ".join(inputs).encode()).hex()
    if stamp == state.get(state_keys.PUBLISHED_ROSTERS_STAMP[source]):
        return
    publications: dict[state_keys.Key[str | None], str] = {
        state_keys.PUBLISHED_ROSTERS_STAMP[source]: stamp
    }
    for cluster in (source, *clusters):
        digests = remote_state.get(state_keys.REMOTE_ROSTER[cluster]) or ""
        publication = content_digest(prefix + digests.encode()).hex()
        key = state_keys.PUBLISHED_ROSTER[f"{cluster} {source}"]
        if state.get(key) != publication:
            onward_chain = _join_proofs(_load_proofs(remote.home, cluster))
            _write_chain(peer, cluster, source, documents, admissions, terms, onward_chain)
            publications[key] = publication

    def record_outcome(is_durable: bool) -> None:
        if is_durable:
            with peer.home.db.atomic():
                state.put_all(publications)

    get_batching(peer.share).after_batch(record_outcome)


def _select_indirect_clusters(
    peer: LocalPeer, remote: LocalPeer, direct_clusters: tuple[str, ...], needed: Collection[str]
) -> list[str]:
    """Return the sorted clusters behind a link for `publish_remote_rosters`."""
    state = peer.home.state
    source = remote.identity.reached_cluster
    clusters = {*remote.home.state.list_suffixes(state_keys.REMOTE_ROSTER)}
    if is_below(peer.identity.cluster, source):
        clusters &= {*needed, *state.list_suffixes(state_keys.REMOTE_ROSTER_SOURCE)}
    # Each file has one source, or two links of this bridge would overwrite each other.
    if other_links := {*direct_clusters} - {source}:
        for route in (state.get(state_keys.BRIDGE_ROUTES[peer.name]) or "").split():
            link, cluster = route.split(">")
            if link in other_links:
                clusters.discard(cluster)
    return sorted(clusters - {*direct_clusters, peer.identity.reached_cluster})


def _write_chain(
    peer: LocalPeer,
    cluster: str,
    source: str,
    documents: list[bytes],
    admissions: list[bytes],
    terms: list[bytes],
    onward_chain: bytes,
) -> None:
    """Publish a cluster's chain, unless it is too large or leads back through the local cluster."""
    from soma_protocol.governance.remote_roster import build_roster_chain

    proofs = canonical.decode(onward_chain)["clusters"]
    if any(proof["cluster"] == peer.identity.reached_cluster for proof in proofs):
        return
    if documents:
        data = build_roster_chain(source, documents, onward_chain, admissions, terms)
    elif proofs and proofs[0]["cluster"] == source:
        data = onward_chain
    else:
        return
    if len(data) <= limits.roster_chain_bytes_max:
        peer_folder.write_roster_chain(peer.share, peer.name, cluster, data)


def _collect_admissions(peer: LocalPeer) -> list[bytes]:
    """Return one admission of each peer that has used a ticket of the local roster."""
    roster = load_signed_roster(peer.home, peer.identity.network, peer.identity.cluster)
    tickets = roster.invitations if roster else ()
    stored = peer.home.documents.list_admissions(ticket.key for ticket in tickets)
    return list({parse_admission(entry.data).joiner: entry.data for entry in stored}.values())


def _collect_terms(peer: LocalPeer) -> list[bytes]:
    """Return the highest term of each key that may sign terms in the local roster."""
    roster = load_signed_roster(peer.home, peer.identity.network, peer.identity.cluster)
    keys = [entry.key for entry in list_paired_keys(roster)] if roster else []
    return [entry.data for entry in peer.home.documents.list_admissions(keys)] if keys else []


def _collect_chain_documents(peer: LocalPeer) -> list[bytes]:
    """Return every document needed to verify the peer's roster, starting with the first root."""
    from soma_protocol.governance.remote_roster import scope_overlaps

    cluster = peer.identity.cluster
    documents = peer.home.documents
    effective = load_effective_documents(peer.home, peer.identity.network, peer.clock.wall_ms())
    newest = [
        digest
        for (type_, scope), digest in effective.newest.items()
        if type_ in (DELEGATION, ROSTER) and scope_contains(scope, cluster)
    ]
    revocations = [
        stored
        for stored in documents.list_by_type(REVOCATION)
        if scope_overlaps(stored.scope, cluster)
    ]
    # If a revocation's signer is no longer a steward, an earlier delegation proves its authority.
    former_delegations = [
        stored
        for stored in documents.list_by_type(DELEGATION)
        if revocations and stored.hash not in newest and scope_overlaps(stored.scope, cluster)
    ]
    chain = [*map(documents.get, (*effective.roots, *newest)), *former_delegations, *revocations]
    return [stored.data for stored in chain if stored is not None]
