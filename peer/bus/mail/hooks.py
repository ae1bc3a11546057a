"""The places at which mail calls extensions that divide a peer's inbox among agent sessions.

Without them, a peer has one inbox, and `peer.bus.mail.access` alone decides what an agent reads.
`peer send` and `peer inbox` import this module and its subclasses.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.home.extension_points import list_hooks
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from peer.home.caller import Caller
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from peer.home.storage.mail.messages import StoredMessage
    from peer.home.text import Row
    from soma_protocol.messages import Item


class SenderFields(NamedTuple):
    """The fields of `ItemHead` that describe the sender. None leaves a field out."""

    from_session: str | None = None
    repository: str | None = None
    wake_depth: int | None = None
    agent: str | None = None
    from_person: str | None = None
    origin: str | None = None
    is_confined: bool | None = None


class Routing(NamedTuple):
    """The local sessions that have handled a message.

    Attributes:
        sender_id: The `Caller.session_id` of the agent that sent it, or None.
        session: The name of the session that it is assigned to, or "".
        wake_problem: Why that session cannot be woken while it is idle, or None.
    """

    sender_id: int | None = None
    session: str = ""
    wake_problem: str | None = None


class MailHooks:
    """The hooks for callers, addresses and the inbox. The first result other than None counts."""

    def adopt_identity(self, program: str) -> None:
        """Set PEER_AGENT in the shell of a program that cannot be configured to set it."""

    def find_calling_session(self, home: Home) -> int | None:
        """Return the id of the session whose agent runs this command."""
        return None

    def resolve_local_session(self, peer: LocalPeer, text: str) -> str | None:
        """Return the `to_session` of a recipient that names a session of the local peer.

        Raises:
            SomaError: The recipient is `THIS_PEER/SESSION`, but that session cannot be addressed.
        """
        return None

    def check_recipient(self, peer: LocalPeer, name: str) -> None:
        """Raise `UsageError` if the sender probably does not mean the member that it has named."""

    def advise_on_address(self, peer: LocalPeer, address: str) -> str | None:
        """Return a warning about a member's `PEER/SESSION`, or advice on an unknown peer name."""
        return None

    def describe_sender(self, peer: LocalPeer) -> SenderFields | None:
        """Return the session, repository and wake depth of the caller's messages."""
        return None

    def record_sent(self, peer: LocalPeer, item: Item) -> None:
        """Record an item that the caller sends, in the transaction that stores it."""

    def predict_wake(self, peer: LocalPeer, recipient: LocalPeer | Row, session: str) -> str | None:
        """Return the code of the reason why a message would wake none of a peer's sessions.

        Args:
            peer: The sender.
            recipient: A peer in the same home, or else the unchecked fields of its heartbeat.
            session: The session or program that the message names, or "".
        """
        return None

    def get_routing(self, home: Home, item_id: str) -> Routing | None:
        """Return the local sessions that have handled a message."""
        return None

    def route_inbox(
        self, home: Home, caller: Caller, open_peer: Callable[[], LocalPeer], *, unread: bool
    ) -> list[int] | None:
        """Route new messages, and return the row ids of a calling agent's.

        Args:
            home: The local home.
            caller: The reader of the inbox.
            open_peer: Returns the local peer, which is slow to open.
            unread: Whether to leave out read messages. Those must still pass `may_read`.
        """
        return None

    def may_read(
        self, peer: LocalPeer, message: StoredMessage, parent_id: str | None
    ) -> bool | None:
        """Return whether the calling agent may fetch a direct message in its user's home."""
        return None

    def filter_markable(
        self, peer: LocalPeer, messages: list[StoredMessage]
    ) -> list[StoredMessage] | None:
        """Return the messages that the calling agent may mark as read."""
        return None

    def list_requested_replies(self, home: Home) -> set[int]:
        """Return the row ids of the replies that agents have asked for, even of untrusted peers."""
        return set()


def get_routing(home: Home, item_id: str) -> Routing:
    """Return the local sessions that have handled a message, which may be none."""
    routings = (hooks.get_routing(home, item_id) for hooks in list_hooks(MailHooks))
    return next(filter(None, routings), Routing())
