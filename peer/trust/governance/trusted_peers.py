"""Decide which peers are trusted to reach an agent without its user's involvement.

A peer trusts the peers in its home and the members of its squads, which include its user's other
machines. An agent trusts and is trusted as its host, for as long as that is a member. Any other
member is a *guest*, even a steward. Guests, peers of other clusters, muted peers and compromised
keys reach only the user: their text is shown to no agent and starts none.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import Home
from peer.kernel.storage.paths import read_identity
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.governance.home_peers import find_home_peers
from peer.trust.governance.muting import is_muted, list_muted
from soma_protocol import canonical
from soma_protocol.errors import HomeError, NotFoundError, UsageError
from soma_protocol.governance.documents import Member, Roster

if TYPE_CHECKING:
    from peer.kernel.storage.knowledge.graph import KnowledgeNode
    from peer.kernel.storage.mail.messages import StoredMessage

WITHHELD_TEXT = "(from an untrusted peer; only the user can read it)"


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
    home_peers = find_home_peers(peer.home)
    return _is_in_circle(authorization.roster, authorization.member, author, home_peers)


def _is_in_circle(
    roster: Roster | None, local_member: Member, other: Member, home_peers: Mapping[str, str]
) -> bool:
    if other.name == local_member.name:
        return True
    local_machine = roster.find_machine(local_member) if roster else None
    machine = roster.find_machine(other) if roster else None
    if local_machine is None or machine is None:
        return False
    if machine.name == local_machine.name or not {*local_machine.squads}.isdisjoint(machine.squads):
        return True
    if other.name in home_peers:
        with suppress(HomeError):  # The name may have passed to a peer on another machine.
            return other.get_key_state(read_identity(home_peers[other.name]).key) == "active"
    return False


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
        home_peers = find_home_peers(home)
        has_muted = bool(list_muted(home))
        self.others = frozenset(
            other
            for other, member in self._members.items()
            if other != address
            and local_member is not None
            and member.active
            and _is_in_circle(roster, local_member, member, home_peers)
            and not (has_muted and is_muted(home, other))
        )

    def trusts(self, address: str) -> bool:
        """Return whether the peer with a full address is trusted."""
        return address == self._address or address in self.others

    def is_agent(self, address: str) -> bool:
        """Return whether the member with a full address is an agent, rather than a user's peer."""
        return address in self._members and bool(self._members[address].host)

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
        return not any(entry.state == "compromised" for entry in member.keys)


def is_trusted_name(peer: LocalPeer, name: str) -> bool:
    """Return whether the local peer trusts the member with a short name, given its current keys."""
    if name == peer.name:
        return True
    member = get_authorization(peer).find_member(name)
    return member is not None and any(
        is_trusted_peer(peer, peer.full_address(name), entry.key) for entry in member.keys
    )


def is_owner(agent: LocalPeer, name: str) -> bool:
    """Return whether a peer is an agent's host, or another machine of the host's user."""
    authorization = get_authorization(agent)
    roster, member = authorization.roster, authorization.member
    return bool(roster and member and roster.have_same_user(member.host, name))


def is_trusted_by(peer: LocalPeer, name: str) -> bool:
    """Return whether the peer with a short name trusts the local one, unless it has muted it."""
    authorization = get_authorization(peer)
    other = authorization.find_member(name)
    if authorization.member is None or other is None:
        return False
    home_peers = find_home_peers(peer.home)
    return _is_in_circle(authorization.roster, authorization.member, other, home_peers)


def is_hidden_from_caller(peer: LocalPeer, author: str) -> bool:
    """Return whether the caller is an agent, and the author of a text is not trusted (SESS-7).

    Args:
        peer: The local peer.
        author: A short name, a full address, or "" for the local peer.
    """
    return peer.caller.is_agent and not is_trusted_name(peer, peer.short_name(author) or peer.name)


def is_asked_for_untrusted_peer(peer: LocalPeer, item_id: str) -> bool:
    """Return whether an item is a question that its author forwarded for an untrusted asker."""
    # A question enters the knowledge only when a tick processes it, and then outlives its message.
    item: KnowledgeNode | StoredMessage | None = peer.home.knowledge.get(item_id)
    if item is None and item_id:
        with suppress(NotFoundError, UsageError):
            item = peer.home.messages.get(item_id)
    asker = None
    if item is not None and item.kind == "question":
        asker = canonical.decode(item.data).get("body", {}).get("asker")
    return asker is not None and not is_trusted_name(peer, peer.short_name(asker))


def is_for_steward_only(peer: LocalPeer, author: str, audience: str, kind: str) -> bool:
    """Return whether the charter lets a message pass only because it goes to a steward (BOX-8).

    Args:
        peer: The local peer, which is the author or the recipient.
        author: The author's full address.
        audience: The recipient's full address, or `all`.
        kind: The message's kind.
    """
    auth = get_authorization(peer)
    stewards = {*auth.mailboxes, *([peer.name] if auth.is_mailbox else [])}
    if author == audience or peer.short_name(audience) not in stewards:
        return False
    return get_policy_for(peer, author).evaluate("send", kind).verdict in ("approve", "forbidden")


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
