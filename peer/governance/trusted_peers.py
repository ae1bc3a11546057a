"""Decide which peers are trusted to reach an agent without its user's involvement.

A peer trusts itself, the stewards and the members of its squads. A peer that is in no squad trusts
its whole cluster. Peers of other clusters, muted peers and compromised keys are never trusted.
Text from a trusted peer is still quoted as untrusted data.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.governance.muting import is_muted
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX, STEWARD_ROLE


def is_trusted_peer(peer: Context, address: str, key: str | None) -> bool:
    """Return whether the local peer trusts the author of an item (SESS-6).

    Args:
        peer: The local peer.
        address: The author's full address.
        key: The key that signed the item. None, for an unverified author, is never trusted.
    """
    authorization = get_authorization(peer)
    if authorization.member is None or not is_member_in_good_standing(peer, address, key):
        return False
    author = authorization.find_member(peer.short_name(address))
    assert author is not None
    squads = {role for role in authorization.member.roles if role.startswith(SQUAD_ROLE_PREFIX)}
    return not squads or STEWARD_ROLE in author.roles or not squads.isdisjoint(author.roles)


def is_trusted_name(peer: Context, name: str) -> bool:
    """Return whether the local peer trusts the member with a short name, given its current keys."""
    if name == peer.name:
        return True
    member = get_authorization(peer).find_member(name)
    return member is not None and any(
        is_trusted_peer(peer, peer.full_address(name), entry.key) for entry in member.keys
    )


def is_member_in_good_standing(peer: Context, address: str, key: str | None) -> bool:
    """Return whether an author is an unmuted member of this cluster with an uncompromised key.

    Args:
        peer: The local peer.
        address: The author's full address.
        key: The key that signed the item, or None if the author is unverified.
    """
    authorization = get_authorization(peer)
    if key is None or not authorization.admits(address):
        return False
    author = authorization.find_member(peer.short_name(address))
    if author is None or author.get_key_state(key) not in ("active", "retired"):
        return False
    return address == peer.address or not is_muted(peer.home, address)
