"""The value through which the mail layer learns which turn of an agent sends an item.

`peer.agents.journal.mail` implements it. `Peer` attaches it to every agent that it opens.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from peer.home.storage.mail.messages import StoredMessage
    from soma_protocol.messages import ActionList, Attachment, Body


class SendAction(NamedTuple):
    """The sending of some items by a turn.

    Attributes:
        question: The question to which they are interim replies, if any.
        earlier_ids: The ids of the same items of an earlier turn, which are not to be sent again.
        record: Adds the items with some ids to the journal, and passes the ids to the function in
            its first argument. It requires their transaction.
        bodies: Their bodies, in which each question names the turn's request and its goal.
        priority: The priority of that request if they are questions, or else None.
        is_in_doubt: Whether the agent may have sent them before, and lost the record.
        actions: The calls that they report, if they are for the requester or the owner.
    """

    question: StoredMessage | None
    earlier_ids: list[str]
    record: Callable[[Callable[[Sequence[str]], None] | None, Sequence[str]], None]
    bodies: Sequence[Body]
    priority: int | None
    is_in_doubt: bool
    actions: ActionList | None = None


class TurnJournal[PeerT](Protocol):
    """The journal of an agent's turns. The argument `peer` is the agent, with its caller."""

    def get_depth(self, peer: PeerT) -> int | None:
        """Return the latest turn's position in its chain, or None before the first turn."""

    def get_origin(self, peer: PeerT) -> tuple[str, bool]:
        """Return `ItemHead.origin`, or "", and `is_confined` for the latest turn's messages."""

    def begin_send(
        self,
        peer: PeerT,
        recipients: Sequence[tuple[str, str]],
        bodies: Sequence[Body],
        re: str | None,
        files: Sequence[Attachment],
        after: Sequence[str] = (),
    ) -> SendAction | None:
        """Look up some items in the calling turn's journal. Return None if the caller is no turn.

        Each recipient is given as its address, and as the text that also names its session.
        `after` has the ids of the requests that a question waits for.

        Raises:
            UsageError: The caller's turn has ended.
        """

    def check_may_change(self, peer: PeerT, message: StoredMessage) -> None:
        """Raise `HumanNeededError` if the caller is an outsider's turn, and an item other work."""

    def was_sent_by_earlier_turn(self, peer: PeerT, item_id: str) -> bool:
        """Return whether the caller is a turn that repeats or continues the one that sent an item.

        An operation that refuses to do the same thing twice must not fail such a turn.
        """
