"""Decide which peers exchange copies (COPY-1). Every tick imports this module."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol.governance.documents import Member
from soma_registry import layout

COPY_PROBLEM = "agent_copy"  # The kind of the problem about an agent whose copy is behind.


def list_other_machines(peer: LocalPeer) -> list[Member]:
    """Return the active machines of a peer's user, except the one on which the peer runs."""
    is_member = peer.folder is not None and get_authorization(peer).member is not None
    return build_classifier(peer).list_copy_holders() if is_member else []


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


def iter_copy_keys(peer: LocalPeer) -> Iterator[str]:
    """Yield, for `prefetch`, the keys that a peer reads to send or to receive its copies."""
    authorization = get_authorization(peer)
    for machine in list_other_machines(peer):
        if is_agent_home(peer.home):
            offer = layout.copy_folder(peer.name, machine.name, peer.name)
            reply = layout.copy_folder(machine.name, peer.name, peer.name)
            yield f"{offer}/"
            yield from (f"{folder}/{layout.COPY_MANIFEST_FILE}" for folder in (offer, reply))
            continue
        yield f"{layout.copies_folder(machine.name)}/{peer.name}/"
        for name in authorization.active_members:
            if authorization.get_host(name) == machine.name:
                yield f"{layout.copy_folder(name, peer.name, name)}/{layout.COPY_MANIFEST_FILE}"
