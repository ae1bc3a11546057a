"""Create the bridge of a link: one identity in each of two clusters, in the same home.

Each cluster admits its identity and pins the other cluster's root. If the home has a steward's key
for the cluster, that steward signs both at once. Otherwise the identity redeems a bridge's ticket.
Either way the cluster's root is known beforehand, so a link never trusts a folder on first use.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, closing, suppress
from itertools import count

from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import fetch_marker
from peer.home.storage.paths import Identity, get_home_root, get_identity_dir
from peer.knowledge.gossip.status import list_source_clusters, open_link_peers
from peer.membership.join import join_by_code, join_network
from peer.membership.stewards.admission import link_cluster, make_link_role
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.ticket_codes import parse_code
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import HumanNeededError, ShareError, UsageError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import LinkedCluster, Member, MemberKey, Roster
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint

OpenSteward = Callable[[], AbstractContextManager[SigningSession]]


def choose_bridge_name(cluster: str, roster: Roster, reusable: Collection[str] = ()) -> str:
    """Return a free name for a bridge from `cluster`, or else one of the `reusable` names."""
    taken = {member.name for member in roster.members}.difference(reusable)
    taken.update(ticket.name for ticket in roster.tickets or () if ticket.link != cluster)
    label = cluster.partition(".")[0]
    names = (f"{label}-link{number}" if number else label for number in count())
    return next(name for name in names if name not in taken)


def create_link(
    host: LocalPeer,
    path: str,
    codes: Sequence[str],
    stewards: Mapping[str, OpenSteward | None],
    endorsement: bool | None,
) -> tuple[str, list[str]]:
    """Give a home a bridge between a peer's cluster and another one. Idempotent.

    Args:
        host: The user's peer. If its steward is in the home, it is the bridge itself, unless it is
            a mailbox, which no charter binds.
        path: The shared folder of the other cluster.
        codes: A ticket's code for each cluster whose steward is not in the home.
        stewards: For both shared folders, a function that opens its steward's session, or None.
        endorsement: Whether the host's cluster requires endorsements, or None for no change.

    Returns:
        The other cluster's name, and any warnings.

    Raises:
        UsageError: The clusters cannot be linked, or a code is malformed or for something else.
        HumanNeededError: A code is missing or was refused.
    """
    assert host.folder is not None
    local = host.identity
    cluster, network = _check_linkable(host, path)
    with suppress(ShareError):
        refresh_documents(host, fail_fast=True)
    roster = get_authorization(host).roster
    own_keys = {ticket.key for ticket in (roster and roster.tickets) or ()}
    by_side = {parse_code(code).signer.key in own_keys: code for code in codes}
    ends = (
        BridgeEnd(host, cluster, path, local.cluster, by_side.get(False), stewards[path]),
        BridgeEnd(
            host, local.cluster, local.share, cluster, by_side.get(True), stewards[local.share]
        ),
    )
    if ends[0].existing and ends[0].existing.network != network:
        raise UsageError(
            f"this machine already links to another cluster named {cluster}",
            f"first run `peer member leave --as {ends[0].existing.address}`",
        )
    root = root_fingerprint(get_authorization(host).trust.hash)
    is_encrypted = {}
    for end, choice in zip(ends, (None, endorsement), strict=True):
        with closing((bridge := end.join(root, choice)).home):
            root = root_fingerprint(get_authorization(bridge).trust.hash)
            is_encrypted[bridge.is_encrypted] = end.cluster
    warnings = [end.warning for end in ends if end.warning]
    if len(is_encrypted) > 1:
        warnings.append(
            f"{is_encrypted[False]} is not encrypted, so whoever runs its storage can read "
            f"the knowledge that {is_encrypted[True]} shares with it; direct messages stay "
            "encrypted"
        )
    return cluster, warnings


def _check_linkable(host: LocalPeer, path: str) -> tuple[str, str]:
    """Return a shared folder's cluster and network, or raise `UsageError` if it is unsuitable."""
    assert host.folder is not None
    local = host.identity
    check_may_host(host)
    cluster, root = verify_network_marker(fetch_marker(path, get_home_root(host.folder)), None)
    if (cluster, root.hash) == (local.cluster, local.network):
        raise UsageError(f"{path} is your own cluster", "give the other cluster's shared folder")
    check_link_names(local, cluster, path)
    return cluster, root.hash


def check_may_host(host: LocalPeer) -> None:
    """Raise `UsageError` if a peer is an agent, which runs no bridge."""
    if find_host_folder(host.folder):
        raise UsageError("an agent cannot be a bridge", "leave out --as, and one is created")


def check_link_names(local: Identity, cluster: str, path: str) -> None:
    """Raise `UsageError` if its name keeps the cluster that `path` leads to from being linked."""
    if cluster == local.cluster:
        raise UsageError(
            f"the cluster in {path} and the cluster of {local.name} are both called {cluster}, but "
            "a link needs two different names; recreate one with `peer init DIR --cluster NAME`"
        )
    make_link_role(cluster, local.cluster)
    make_link_role(local.cluster, cluster)


class BridgeEnd:
    """The bridge's identity in `cluster`, which forwards from `source`.

    Creating it changes nothing, and raises `HumanNeededError` if there is no way to join. With
    `is_dedicated`, it is never the user's own peer, so it can leave when the link ends.
    """

    def __init__(
        self,
        host: LocalPeer,
        cluster: str,
        share: str,
        source: str,
        code: str | None,
        steward: OpenSteward | None,
        *,
        is_dedicated: bool = False,
    ) -> None:
        assert host.folder is not None
        self.cluster = cluster
        self.warning: str | None = None
        self._host = host
        self._home = get_home_root(host.folder)
        self._share = share
        self._source = source
        self._code = code
        self._steward = steward
        self._is_dedicated = is_dedicated
        with open_link_peers(self._home, cluster) as peers:
            bridges = [peer.identity for peer in peers if source in list_source_clusters(peer)]
            self._reusable = [peer.name for peer in peers if peer.identity.for_link]
        self.existing = next(iter(bridges), None)
        if not (self.existing or code or steward):
            raise HumanNeededError(
                f"{cluster} has not invited a bridge from {source}",
                f"ask a steward of {cluster} to run `peer member invite {source} --link --via DIR`"
                ", or without --via if both clusters are yours, and add the code with --code",
            )

    def join(self, source_root: str, endorsement: bool | None) -> LocalPeer:
        """Return the opened identity, which is admitted or waits for its ticket's admitter."""
        host = self._host
        if self._steward is None or (self._code and not self.existing):
            link = LinkedCluster(cluster=self._source, root=source_root)
            if self.existing:
                return self._open(self.existing)
            joined = join_by_code(
                self._home, self._share, self._code or "", host.clock, host.entropy, link=link
            )
            self.warning = joined.warning
            return self._open(joined.identity)
        with self._steward() as signing:
            peer = self._open(self.existing or self._choose_identity(signing))
            key = MemberKey(key=peer.signer.key, encryption=derive_decryption_key(peer.signer).key)
            if host.identity.cluster == self.cluster and peer.name != host.name:
                key = replace(key, host=host.name)  # The machine's revocation includes the bridge.
            bridge = Member(name=peer.name, keys=(key,))
            link_cluster(signing, bridge, self._source, source_root, endorsement)
        refresh_documents(peer)
        return peer

    def _choose_identity(self, signing: SigningSession) -> Identity:
        host = self._host
        may_be_host = not (self._is_dedicated or get_authorization(host).is_mailbox)
        if host.identity.cluster == self.cluster and may_be_host:
            return host.identity
        name = choose_bridge_name(self._source, load_admitted_roster(signing), self._reusable)
        root = signing.load_catalog().trust.hash
        joined = join_network(
            self._home, self._share, name, root, host.clock, host.entropy, for_link=True
        )
        self.warning = joined.warning
        return joined.identity

    def _open(self, identity: Identity) -> LocalPeer:
        folder = get_identity_dir(self._home, "peers", identity.address, identity.network)
        return open_peer(folder, identity)
