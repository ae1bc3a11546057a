"""Complete a link whose invitation was accepted, and end a link from either side (LINK-162).

A steward's removal revokes the cluster's bridge, which replaces the cluster key. The bridge's other
identity then leaves, and its last heartbeat tells the other side. That side's bridge then
leaves its own cluster in turn, which needs no steward and closes the link for every member
(`list_ended_links`).

Each step follows from the rosters and the heartbeats, so the next tick resumes after a kill.
"""

from __future__ import annotations

import os
from contextlib import closing, suppress
from typing import NamedTuple

from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.home.storage.paths import (
    Identity,
    get_home_root,
    get_identity_dir,
    list_identities,
    read_identity,
)
from peer.knowledge.gossip.link import (
    add_deadline,
    find_partner_bridge,
    has_partner_left,
    refresh_linked_documents,
)
from peer.knowledge.gossip.status import list_source_clusters, open_link_peers
from peer.membership.admitter import admit_joiners
from peer.membership.join import leave_network, redeem_ticket, verify_network
from peer.membership.pending_join import JoinRefusedError, check_join
from peer.membership.stewards.admission import make_link_role, unlink_cluster
from peer.membership.stewards.delegation import revoke_keys
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.platform.deletion import delete_tree
from peer.trust.governance.authorization import get_authorization, list_ended_links
from peer.trust.governance.home_peers import (
    is_bridge_name,
    list_bridge_folders,
    list_link_folder_peers,
)
from peer.trust.governance.refresh import refresh_documents, verify_marker
from peer.trust.governance.ticket_codes import parse_code
from soma_protocol.errors import HomeError, HumanNeededError, ShareError
from soma_protocol.governance.documents import LinkedCluster
from soma_protocol.relay import linked_clusters
from soma_protocol.signing import format_fingerprint
from soma_registry import peer_folder
from soma_registry.batch import get_batching

_FINAL_REFUSALS = ("used", "cancelled", "expired")
_LOCK_ATTEMPTS = 100
_LOCK_RETRY_MS = 100


class Removal(NamedTuple):
    """The outcome of removing a link in one cluster.

    Attributes:
        bridges: The names of the members and tickets that may no longer forward.
        revoked: The names of those that were revoked.
    """

    bridges: list[str]
    revoked: list[str]


def remove_link(signing: SigningSession, cluster: str) -> Removal:
    """Revoke the members that only bridge from a cluster, then sign a roster without the link.

    A user's own peer, and a bridge with another role, only lose their role. Idempotent.
    """
    local = signing.identity
    role = make_link_role(cluster, local.cluster)
    in_home = {
        identity.name: (folder, identity.for_link)
        for folder, identity in list_identities(signing.home, "peers", errors=[])
        if (identity.network, identity.cluster) == (local.network, local.cluster)
    }
    revoked = [
        member.name
        for member in load_admitted_roster(signing).members
        if member.roles == (role,) and is_bridge_name(member.name, cluster)
        if member.name not in in_home or in_home[member.name][1]
    ]
    # The roles go last, because they show a repeated command which members are the bridges.
    for name in revoked:
        if active_keys := _list_active_keys(signing, name):
            revoke_keys(signing, active_keys, local.cluster, "its link was removed")
        if name in in_home:
            retire_identity(in_home[name][0], must_announce=False)
    names, _ = signing.retry_on_conflict(lambda: unlink_cluster(signing, cluster))
    return Removal(names, revoked)


def _list_active_keys(signing: SigningSession, name: str) -> list[str]:
    member = load_admitted_roster(signing).get_member(name)
    return [key.key for key in (member.keys if member else ()) if key.state != "compromised"]


def clear_ended_link(host: LocalPeer, signing: SigningSession, cluster: str) -> None:
    """Remove a link that the other side has ended, so that a new one can take its place."""
    if cluster in list_ended_links(host.home, load_admitted_roster(signing)):
        remove_link(signing, cluster)


def list_far_ends(home: str, local_cluster: str, cluster: str) -> list[tuple[str, Identity]]:
    """Return the home's identities that exist only to forward from one cluster into another.

    They are members of that cluster or of a link folder. Each comes with its directory.
    """
    with open_link_peers(home) as peers:
        return [
            (peer.folder, peer.identity)
            for peer in peers
            if peer.folder and peer.identity.for_link and peer.identity.reached_cluster == cluster
            if list_source_clusters(peer) == [local_cluster]
            and not get_authorization(peer).is_mailbox
        ]


def retire_identity(folder: str, *, must_announce: bool) -> bool:
    """Let a bridge's identity leave its cluster, and delete it with its keys and its copies.

    Args:
        folder: Its directory.
        must_announce: Keep it if its shared folder is unavailable, for another attempt.

    Returns:
        Whether the shared folder shows that it has left.

    Raises:
        HomeError: A tick of the identity does not end.
    """
    for _ in range(_LOCK_ATTEMPTS):
        with lock.try_acquire_briefly(folder) as acquired:
            if acquired:
                is_announced = _announce_departure(folder)
                if must_announce and not is_announced:
                    return False
                os.remove(os.path.join(folder, "identity.json"))  # No tick finds it from now on.
                break
        sleep_ms(_LOCK_RETRY_MS)
    else:
        raise HomeError("a tick of the bridge is running", "repeat this when it has finished")
    delete_tree(folder)
    return is_announced


def _announce_departure(folder: str) -> bool:
    """Publish an identity's last heartbeat, even if it has yet to be admitted."""
    peer = open_peer(folder, read_identity(folder))
    with closing(peer.home), suppress(ShareError, HumanNeededError):
        if not peer.home.state.has(state_keys.HAS_LEFT):
            peer = add_deadline(peer)
            verify_marker(peer, fail_fast=True)
            with get_batching(peer.share).batch():
                peer_folder.ensure_peer_folders(peer.share, peer.name)
            leave_network(peer)
        return True
    return False


def advance_links(host: LocalPeer) -> bool:
    """Complete the links of a user's machine, and end those that either side has removed.

    Returns:
        Whether a link has ended.

    Raises:
        ShareError: The host's own shared folder is unavailable.
    """
    has_ended = False
    for folder, identity in list_link_folder_peers(host):
        is_removed = _is_removed(host, identity)
        if not is_removed:
            with closing((peer := open_peer(folder, identity, clock=host.clock)).home):
                if _advance_link(host, add_deadline(peer)):
                    continue
        has_ended |= end_folder_link(host, folder, identity, is_removed=is_removed)
    for folder in list_bridge_folders(host, include_remote=True):
        has_ended |= _end_revoked_direct_link(host, folder)
    return has_ended


def end_folder_link(host: LocalPeer, folder: str, identity: Identity, *, is_removed: bool) -> bool:
    """Retire both identities of a bridge to a link folder, and return False if that has to wait.

    Args:
        host: The user's peer.
        folder: The directory of the identity in the link folder.
        identity: That identity.
        is_removed: Whether the partner has yet to learn of the end. Otherwise the own cluster has.
    """
    home = get_home_root(folder)
    bridge_folder = get_identity_dir(home, "peers", identity.bridge, host.identity.network)
    if os.path.exists(os.path.join(bridge_folder, "identity.json")):
        is_announced = retire_identity(bridge_folder, must_announce=not is_removed)
        if not (is_announced or is_removed):
            return False
    retire_identity(folder, must_announce=is_removed)
    with host.home.transaction():
        name = host.short_name(identity.bridge)
        host.home.problems.resolve("new_member", host.clock.wall_ms(), name)
    return True


def _end_revoked_direct_link(host: LocalPeer, folder: str) -> bool:
    """Retire a direct bridge if the other cluster has removed its link, and return whether so."""
    if not os.path.exists(os.path.join(folder, "identity.json")):
        return False
    identity, local = read_identity(folder), host.identity.cluster
    if identity.partner or identity.cluster == local:
        return False
    with closing((peer := open_peer(folder, identity, clock=host.clock)).home):
        member = get_authorization(peer).find_member(peer.name)
        if member is None or member.active:
            return False
        with suppress(ShareError):  # The roster without the link follows the revocation.
            refresh_linked_documents(peer)
        roster = get_authorization(peer).roster
    if roster is None or roster.get_linked_root(local) is not None:
        return False
    for near_folder, _ in list_far_ends(get_home_root(folder), identity.cluster, local):
        if not retire_identity(near_folder, must_announce=True):
            return False
    retire_identity(folder, must_announce=False)
    return True


def _is_removed(host: LocalPeer, identity: Identity) -> bool:
    """Return whether the host's roster neither lists nor invites a link folder's bridge."""

    def is_listed() -> bool:
        roster = get_authorization(host).roster
        if roster is None:
            return True
        name = host.short_name(identity.bridge)
        if ticket := roster.get_ticket(name):
            return ticket.link == identity.partner and host.clock.wall_ms() < ticket.until
        member = roster.get_member(name)
        return bool(member and member.active and identity.partner in linked_clusters(member.roles))

    if is_listed():
        return False
    host.last_polled_ms.clear()  # The link may be newer than the host's last tick.
    refresh_documents(host)
    return not is_listed()


def _advance_link(host: LocalPeer, peer: LocalPeer) -> bool:
    """Take the next steps of joining a link folder; return False if the link is over."""
    code = peer.home.state.get(state_keys.LINK_BRIDGE_CODE)
    try:
        if check_join(peer):
            return True
        if code:
            admit_joiners(peer)
        if has_partner_left(peer):
            return False
    except JoinRefusedError as error:
        return error.reason not in _FINAL_REFUSALS
    except ShareError, HumanNeededError:
        return True  # `peer network show` shows an outage, and the identity's tick a pause.
    roster = get_authorization(peer).roster
    root = roster and find_partner_bridge(peer) and roster.get_linked_root(peer.identity.partner)
    if code and root:
        try:
            _admit_own_bridge(host, code, LinkedCluster(cluster=peer.identity.partner, root=root))
        except JoinRefusedError:
            return False
        with peer.home.transaction():
            peer.home.state.delete(state_keys.LINK_BRIDGE_CODE)
    return True


def _admit_own_bridge(host: LocalPeer, text: str, link: LinkedCluster) -> None:
    """Redeem the inviter's own ticket, which pins the partner's root in its roster. Idempotent."""
    assert host.folder is not None
    home, code, clock = get_home_root(host.folder), parse_code(text), host.clock
    address = host.full_address(code.name)
    folder = get_identity_dir(home, "peers", address, host.identity.network)
    if not os.path.exists(os.path.join(folder, "identity.json")):
        share = host.identity.share
        network = verify_network(home, share, code.name, code.root, clock, host.entropy)
        redeem_ticket(home, network, code, "bridge", clock, host.entropy, link=link)
    with closing((bridge := open_peer(folder, read_identity(folder), clock=clock)).home):
        check_join(bridge)
    admit_joiners(host)
    # The bridge's key is from this home. The partner's root is the thing to compare.
    fingerprint = format_fingerprint(link.root)
    text = f"{link.cluster} has accepted the link, with the network {fingerprint}"
    remedy = f"if its `peer network show` has another: `peer network link remove {link.cluster}`"
    with host.home.transaction():
        host.home.problems.open_or_update(
            "new_member", "info", text, remedy, clock.wall_ms(), code.name
        )
