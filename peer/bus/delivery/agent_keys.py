"""Notice that an agent to which this peer writes has a new key, as after a move.

Until `peer.bus.delivery.resend` has chosen the messages for the new key, the earlier pages are
neither written again nor reopened by a receipt, because the agent may have handled them.
"""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization


def describe_holder(peer: LocalPeer, address: str) -> str | None:
    """Return an agent's active key, its host and any term as words, or None for another address.

    With the term, a peer that has missed a takeover and the return still notices them.
    """
    member = get_authorization(peer).find_member(peer.short_name(address))
    if member is None or not (member.host and member.active):
        return None
    entry = next(entry for entry in member.keys if entry.state == "active")
    return f"{entry.key} {member.host} {entry.term or ''}".strip()


def record_holder(peer: LocalPeer, address: str) -> None:
    """Remember the key for which the first page to an agent is written."""
    key = state_keys.AGENT_HOLDER[address]
    if (holder := describe_holder(peer, address)) and not peer.home.state.has(key):
        with peer.home.transaction(durable=False):
            peer.home.state.put(key, holder)


def has_new_holder(peer: LocalPeer, address: str) -> bool:
    """Return whether the pages for an address were written for an earlier key of an agent."""
    holder = describe_holder(peer, address)
    if holder is None:
        return False
    return peer.home.state.get(state_keys.AGENT_HOLDER[address]) not in (None, holder)


def is_name_reused(peer: LocalPeer, address: str) -> bool:
    """Return whether any member's name has changed hands since the local peer last wrote to it."""
    member = get_authorization(peer).find_member(peer.short_name(address))
    count = member.reuse_count if member else 0
    return count > 0 and count > peer.home.state.get(state_keys.RECIPIENT_REUSE_COUNT[address])
