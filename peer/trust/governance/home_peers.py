"""Look at the other peers in this `PEER_HOME`, which all belong to the same user.

A message cannot prove that its author is that user. The database of a peer in the same home can,
because neither another member nor a sandboxed task can write to it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from peer.home.agent_facts import find_host_folder, list_agent_folders
from peer.home.effective_documents import load_effective_documents, load_effective_roster
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import Home, open_home_in
from peer.home.storage.paths import (
    Identity,
    get_home_root,
    get_identity_dir,
    list_identities,
    read_identity,
)
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HomeError, SomaError
from soma_protocol.governance.trust import Trust

LINK_FOLDER_PREFIX = "link-"  # Starts the name of a link folder, and of the cluster in it.


@contextmanager
def open_for_reading(peer: LocalPeer, folder: str) -> Iterator[LocalPeer]:
    """Yield the peer in another directory of a peer's home, or raise `SomaError`."""
    if folder in peer.open_peers:
        yield peer.open_peers[folder]
        return
    opened = open_peer(folder, read_identity(folder), clock=peer.clock, defer_key=True)
    with closing(opened.home):
        yield opened


@contextmanager
def open_home_peer(peer: LocalPeer, address: str) -> Iterator[LocalPeer | None]:
    """Yield a member of the local cluster if it is in this home, and otherwise None.

    A directory whose key is no longer the member's does not count, nor does a damaged one.

    Args:
        peer: The local peer.
        address: The member's full address, or "" for the local peer.
    """
    if address in ("", peer.address):
        yield peer
        return
    member = get_authorization(peer).find_member(peer.short_name(address))
    home_peer = None
    with ExitStack() as stack:
        if peer.folder is not None and member is not None:
            root = get_home_root(peer.folder)
            folder = get_identity_dir(root, "peers", address, peer.identity.network)
            with suppress(SomaError):
                opened = stack.enter_context(open_for_reading(peer, folder))
                if member.get_key_state(opened.identity.key) == "active":
                    home_peer = opened
        yield home_peer


def has_agents(peer: LocalPeer) -> bool:
    """Return whether a peer's user may have agents. Views load no code for them otherwise."""
    roster = get_authorization(peer).roster
    is_listed = roster is not None and any(member.host for member in roster.members)
    return not find_host_folder(peer.folder) and (
        is_listed or bool(list_agent_folders(peer.folder))
    )


def list_bridge_folders(host: LocalPeer, *, include_remote: bool = False) -> list[str]:
    """Return the directories of the bridges that a peer's scheduled job and service tick.

    A user's peer that does not forward itself may have a separate bridge in its cluster.

    Args:
        host: The peer.
        include_remote: Whether to add the home's identities in the linked clusters.
    """
    authorization = get_authorization(host)
    roster = authorization.roster
    if host.folder is None or roster is None:
        return []
    in_link_folders = [folder for folder, _ in list_link_folder_peers(host) if include_remote]
    if not roster.linked:
        return in_link_folders
    member = authorization.member
    is_bridge = bool(authorization.linked_clusters)
    is_user = member is not None and not (member.host or host.identity.for_link or is_bridge)
    if not (authorization.is_mailbox or is_user or is_bridge):
        return []
    clusters = {link.cluster for link in roster.linked if include_remote}
    clusters |= {roster.cluster} if authorization.is_mailbox or is_user else set()
    return [
        folder
        for folder, identity in list_identities(get_home_root(host.folder), "peers", errors=[])
        if identity.for_link and identity.cluster in clusters and folder != host.folder
    ] + in_link_folders


def is_bridge_name(name: str, cluster: str) -> bool:
    """Return whether a member has one of the names that a bridge from `cluster` is given."""
    label = cluster.partition(".")[0]
    return name == label or name.rstrip("0123456789") == f"{label}-link"


def list_link_folder_peers(host: LocalPeer) -> list[tuple[str, Identity]]:
    """Return the home's identities in the link folders of a user's cluster, with directories."""
    if host.folder is None or host.identity.for_link:
        return []
    parent = os.path.dirname(host.folder)
    # An idle tick comes here, so a home without such a directory reads no identity.
    if not any(f".{LINK_FOLDER_PREFIX}" in entry for entry in os.listdir(parent)):
        return []
    return [
        (folder, identity)
        for folder, identity in list_identities(get_home_root(host.folder), "peers", errors=[])
        if identity.bridge.partition("@")[2] == host.identity.cluster
        and not find_host_folder(host.folder)
    ]


def is_in_this_home(peer: LocalPeer, address: str) -> bool:
    """Return whether the member with a full address, or "" for the local peer, is in this home."""
    with open_home_peer(peer, address) as other:
        return other is not None


def find_home_peers(home: Home) -> dict[str, str]:
    """Return the directories of the cluster's other peers in a `PEER_HOME`, by name."""
    folder = os.path.dirname(home.db.path)
    if not folder:  # The database is in memory.
        return {}
    # A peer's directory is named NAME.CLUSTER.NETWORK.
    parent, own_entry = os.path.split(os.path.abspath(folder))
    try:
        entries = os.listdir(parent)
    except OSError:
        return {}
    return {
        entry.partition(".")[0]: os.path.join(parent, entry)
        for entry in entries
        if entry != own_entry and entry.partition(".")[2] == own_entry.partition(".")[2]
    }


def inspect_reach(home: str, steward: Identity) -> tuple[Trust | None, bool]:
    """Return a home's newest view of a steward's network, and whether it extends to other homes.

    Without a readable peer, there is no view and the network is assumed to do so.
    """
    network = steward.network
    peers = [
        each for each in list_identities(home, "peers", errors=[]) if each[1].network == network
    ]
    trusts, members = [], set[str]()
    for folder, identity in peers:
        with suppress(HomeError), closing(open_home_in(folder)) as database:
            trusts.append(load_effective_documents(database, network).trust)
            if roster := load_effective_roster(database, network, identity.cluster):
                members.update(
                    f"{each.name}@{roster.cluster}" for each in roster.members if each.active
                )
    trust = max(trusts, key=lambda trust: trust.root.version, default=None)
    is_only_steward = trust and not any(grant.keys - {steward.key} for grant in trust.grants)
    return trust, not (is_only_steward and members <= {identity.address for _, identity in peers})
