"""Decide which received messages an agent may see (SESS-7).

A message from an untrusted peer belongs to the user, and no session gets it. The exception is that
peer's first reply to a question that an agent addressed to it by name. Even that wakes no agent.
The same holds for a message that the charter allows only because the user is a steward (BOX-8).
"""

from __future__ import annotations

from collections.abc import Collection

from peer.extensions.sessions.runtime.withheld import Reason
from peer.extensions.sessions.storage.agent_sessions import AgentSessionStore, RoutedMessage
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.mail.messages import INTERNAL, StoredMessage
from peer.trust.governance.muting import is_muted
from peer.trust.governance.trusted_peers import (
    is_asked_for_untrusted_peer,
    is_for_steward_only,
    is_member_in_good_standing,
    is_trusted_peer,
)


def find_trusted_ids(
    peer: LocalPeer, messages: Collection[RoutedMessage | StoredMessage]
) -> set[str]:
    """Return the ids of the messages that were sent within this home or by a trusted peer."""
    signers = {(message.author, message.key) for message in messages}
    trusted_signers = {signer for signer in signers if is_trusted_peer(peer, *signer)}
    return {
        message.id
        for message in messages
        if message.state == INTERNAL or (message.author, message.key) in trusted_signers
        if message.kind != "question" or not is_asked_for_untrusted_peer(peer, message.id)
        if not is_for_steward_only(peer, message.author, message.audience, message.kind)
    }


def explain_distrust(peer: LocalPeer, message: RoutedMessage | StoredMessage) -> Reason:
    """Return the reason why `find_trusted_ids` leaves a message out."""
    is_restricted = is_trusted_peer(peer, message.author, message.key) and is_for_steward_only(
        peer, message.author, message.audience, message.kind
    )
    return "charter" if is_restricted else "untrusted"


def find_readable_ids(
    peer: LocalPeer, messages: Collection[RoutedMessage | StoredMessage]
) -> set[str]:
    """Return the ids of the received messages that are trusted or that an agent asked for."""
    trusted_ids = find_trusted_ids(peer, messages)
    others = [message for message in messages if message.id not in trusted_ids]
    replies = peer.home[AgentSessionStore].list_first_replies() if others else set()
    return trusted_ids | {
        message.id
        for message in others
        if message.row_id in replies and _is_in_good_standing(peer, message.author, message.key)
    }


def _is_in_good_standing(peer: LocalPeer, author: str, key: str | None) -> bool:
    if "@" in peer.short_name(author):
        return key is not None and not is_muted(peer.home, author)
    return is_member_in_good_standing(peer, author, key)
