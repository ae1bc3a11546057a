"""Decide which peers are trusted to reach an agent without its user's involvement.

A peer trusts itself, the stewards and the members of its squads. A peer that is in no squad trusts
its whole cluster. Peers of other clusters, muted peers and compromised keys are never trusted.
Text from a trusted peer is still quoted as untrusted data.
"""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization
from peer.governance.muting import is_muted, list_muted
from peer.storage import Home
from soma_protocol import canonical
from soma_protocol.governance.documents import STEWARD_ROLE, Member, Roster


def is_trusted_peer(peer: LocalPeer, address: str, key: str | None) -> bool:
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
    return _is_in_circle(authorization.member, author)


def _is_in_circle(local_member: Member, other: Member) -> bool:
    squads = set(local_member.squads)
    return not squads or STEWARD_ROLE in other.roles or not squads.isdisjoint(other.squads)


class TrustCircle:
    """The trusted peers of one home, for judging stored items that may be years old."""

    def __init__(self, home: Home, address: str, roster: Roster | None) -> None:
        """Determine the trusted peers.

        Args:
            home: The home, which stores the muted peers.
            address: The full address of the home's peer.
            roster: The effective roster of its cluster, if there is one.
        """
        self.roster = roster
        self._address = address
        cluster = address.partition("@")[2]
        self._members = {
            f"{member.name}@{cluster}": member for member in (roster.members if roster else ())
        }
        local_member = self._members.get(address)
        has_muted = bool(list_muted(home))
        self.others = frozenset(
            other
            for other, member in self._members.items()
            if other != address
            and local_member is not None
            and member.active
            and _is_in_circle(local_member, member)
            and not (has_muted and is_muted(home, other))
        )

    def trusts(self, address: str) -> bool:
        """Return whether the peer with a full address is trusted."""
        return address == self._address or address in self.others

    def is_valid_signer(self, address: str, key: str | None) -> bool:
        """Return whether a stored item from this cluster can be attributed to its author.

        Args:
            address: The author's full address.
            key: The key that signed the item. None if the home no longer knows it; then none of the
                author's keys may be compromised.
        """
        member = self._members.get(address)
        if address == self._address or member is None:
            return address == self._address
        if key is not None:
            return member.get_key_state(key) in ("active", "retired")
        return not any(
            entry.state == "compromised" and not member.is_invitation_key(entry.key)
            for entry in member.keys
        )


def is_trusted_name(peer: LocalPeer, name: str) -> bool:
    """Return whether the local peer trusts the member with a short name, given its current keys."""
    if name == peer.name:
        return True
    member = get_authorization(peer).find_member(name)
    return member is not None and any(
        is_trusted_peer(peer, peer.full_address(name), entry.key) for entry in member.keys
    )


def is_asked_for_untrusted_peer(peer: LocalPeer, item_id: str) -> bool:
    """Return whether an item is a question that its author forwarded for an untrusted asker."""
    node = peer.home.knowledge.get(item_id)
    if node is None or node.kind != "question":
        return False
    asker = canonical.decode(node.data).get("body", {}).get("asker")
    return asker is not None and not is_trusted_name(peer, peer.short_name(asker))


def is_member_in_good_standing(peer: LocalPeer, address: str, key: str | None) -> bool:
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
