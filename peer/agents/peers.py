"""Open the `LocalPeer` of an agent from that of its host, and the other way round."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from peer.home.agent_facts import find_host_folder, is_agent_home, list_agent_folders
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.home.storage.paths import read_identity
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HomeError


def find_owner(peer: LocalPeer) -> str:
    """Return the full address of the first machine of a peer's owner, or else of its machine."""
    authorization = get_authorization(peer)
    host = authorization.get_host(peer.name) or peer.name
    roster = authorization.roster
    if roster is not None and (member := roster.get_member(host)):
        for squad in member.squads:
            if roster.is_owner(squad) and squad in authorization.active_members:
                return peer.full_address(squad)
    return peer.full_address(host)


@contextmanager
def open_host(agent: LocalPeer) -> Iterator[LocalPeer]:
    """Yield the peer that hosts an agent.

    Raises:
        HomeError: The host's directory is missing or damaged.
    """
    if agent.folder is None:
        raise HomeError("this is not available in a simulation")
    folder = find_host_folder(agent.folder)
    if folder is None:
        raise HomeError(
            f"{agent.name} belongs to no machine", f"run `peer agent add {agent.name}` again"
        )
    host = _open_beside(agent, folder)
    with closing(host.home):
        yield host


def _open_beside(peer: LocalPeer, folder: str) -> LocalPeer:
    """Open a host or an agent through the other's connection, unless the folder has just moved."""
    identity = read_identity(folder)
    share = peer.raw_share if identity.share == peer.identity.share else None
    return open_peer(
        folder, identity, clock=peer.clock, entropy=peer.entropy, defer_key=True, share=share
    )


def open_hosted_agent(host: LocalPeer, folder: str) -> LocalPeer:
    """Open the agent in an identity directory. It shares its host's connection and watchdog."""
    agent = open_peer(
        folder,
        read_identity(folder),
        clock=host.clock,
        entropy=host.entropy,
        host_settings=host.settings,
        share=host.raw_share,
    )
    agent.should_continue = host.should_continue
    return agent


def find_new_host(peer: LocalPeer, name: str, key: str) -> str:
    """Return the machine on which an agent's name has another key, by a peer's roster, or ""."""
    member = get_authorization(peer).find_member(name)
    if member is None or not member.active or member.get_key_state(key) in (None, "active"):
        return ""
    return member.host


def is_active_agent(peer: LocalPeer) -> bool:
    """Return whether a peer is an agent that has neither left nor moved."""
    # The problem spares every other agent the loading of its roster.
    is_revoked = peer.home.problems.list_open("revoked_key")
    if is_revoked and find_new_host(peer, peer.name, peer.signer.key):
        return False
    is_gone = peer.home.state.has(state_keys.HAS_LEFT)
    return is_agent_home(peer.home) and not is_gone


def iter_hosted_agents(host: LocalPeer) -> Iterator[LocalPeer]:
    """Open each active agent of a peer in turn. `peer status` reports those that are damaged."""
    for folder in list_agent_folders(host.folder):
        try:
            agent = _open_beside(host, folder)
        except HomeError:
            continue
        with closing(agent.home):
            if is_active_agent(agent):
                yield agent
