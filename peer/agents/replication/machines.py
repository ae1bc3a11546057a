"""Decide which peers exchange copies (COPY-1). Every tick imports this module."""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.documents import Member

COPY_PROBLEM = "agent_copy"  # The kind of the problem about an agent whose copy is behind.


def list_other_machines(peer: LocalPeer) -> list[Member]:
    """Return the active machines of a peer's user, except the one on which the peer runs."""
    authorization = get_authorization(peer)
    roster, member = authorization.roster, authorization.member
    machine = roster.find_machine(member) if roster and member and peer.folder else None
    if roster is None or machine is None or not any(map(roster.is_owner, machine.squads)):
        return []
    return [
        other
        for other in roster.members
        if other.name != machine.name and other.active and not other.pool
        if roster.have_same_user(machine.name, other.name)
    ]


def exchanges_copies(peer: LocalPeer) -> bool:
    """Return whether a peer may have copies to send, to receive or to clean up after."""
    roster = get_authorization(peer).roster
    if peer.folder is None or roster is None or not any(member.host for member in roster.members):
        return False
    return bool(
        list_other_machines(peer)
        or peer.home.state.list_suffixes(state_keys.COPY_OFFER)
        or peer.home.problems.list_open(COPY_PROBLEM)
    )


def get_active_key(member: Member) -> str:
    """Return the newest active key of a member, or "" if it has none."""
    return next((entry.key for entry in reversed(member.keys) if entry.state == "active"), "")
