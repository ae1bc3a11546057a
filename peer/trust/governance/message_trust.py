"""Decide which received messages an agent may see (SESS-7).

A message from an untrusted peer belongs to the user, and no session gets it. The exception is that
peer's first reply to a question that an agent addressed to it by name. Even that wakes no agent.
The same holds for a message that the charter allows only because the user is a steward (BOX-8).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Literal, Protocol

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.mail.messages import INTERNAL
from peer.trust.governance.trusted_peers import (
    is_asked_for_untrusted_peer,
    is_for_steward_only,
    is_trusted_peer,
)


class ReceivedMessage(Protocol):
    """The fields of `StoredMessage` that decide whether it is trusted."""

    @property
    def id(self) -> str:
        """The item's id."""

    @property
    def row_id(self) -> int:
        """Its row id."""

    @property
    def author(self) -> str:
        """The author's full address."""

    @property
    def key(self) -> str | None:
        """The key that signed it, or None if it did not arrive in a page."""

    @property
    def audience(self) -> str:
        """The local peer's address, or `all`."""

    @property
    def kind(self) -> str:
        """Its kind."""

    @property
    def state(self) -> str:
        """Its state, which is `internal` if it was sent within this home."""


def find_trusted_ids(peer: LocalPeer, messages: Collection[ReceivedMessage]) -> set[str]:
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


def explain_distrust(peer: LocalPeer, message: ReceivedMessage) -> Literal["charter", "untrusted"]:
    """Return the reason why `find_trusted_ids` leaves a message out."""
    is_restricted = is_trusted_peer(peer, message.author, message.key) and is_for_steward_only(
        peer, message.author, message.audience, message.kind
    )
    return "charter" if is_restricted else "untrusted"
