"""Keep the same items from being sent twice, and mark a turn's replies as interim.

Each call of `send_items` in a turn is one entry of the journal, which commits with its items
(CAUSE-7). A note or answer for the asker of the turn's question is an interim reply to it, because
the turn may still send more or fail (CAUSE-9).

`peer send` imports this module, so the journal is loaded only for an agent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Literal, NamedTuple

from peer.bus.mail.recipients import Recipient, format_recipient
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from soma_protocol import wire
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Alert, Answer, Attachment, Body, Note

if TYPE_CHECKING:
    from peer.agents.turns.store import TurnRecord

ITEM = "item"  # The kind of journal entry.
# The routing of a question fills these in, and may decide differently in a repeated turn.
_DERIVED_FIELDS = ("preferred_peers", "known_answer")
_SEVERITIES = ("info", "warn", "critical")


class SendAction(NamedTuple):
    """The sending of some items by a turn.

    Attributes:
        arguments: The value by which the journal recognises the same items.
        question: The question to which they are interim replies, if any.
        earlier_ids: The ids of the same items of an earlier turn, which are not to be sent again.
    """

    peer: LocalPeer
    turn: TurnRecord
    arguments: object
    question: StoredMessage | None
    earlier_ids: list[str]

    def record(self, then: Callable[[Sequence[str]], None] | None, ids: Sequence[str]) -> None:
        """Add the items to the journal, and pass their ids on. Requires their transaction."""
        from peer.agents.journal.replay import record_action

        record_action(self.peer, self.turn, ITEM, self.arguments, result=" ".join(ids))
        if then is not None:
            then(ids)


def begin_action(
    peer: LocalPeer,
    recipients: Sequence[Recipient],
    bodies: Sequence[Body],
    re: str | None,
    files: Sequence[Attachment],
) -> SendAction | None:
    """Look up some items in the journal of the calling turn. Return None if the caller is no turn.

    Raises:
        UsageError: The caller's turn has ended.
    """
    if not is_agent_home(peer.home):
        return None
    from peer.agents.journal.replay import find_calling_turn, replay_action

    if (turn := find_calling_turn(peer)) is None:
        return None
    question = _find_served_question(peer, turn)
    addresses = [recipient.address for recipient in recipients]
    is_reply = (
        question is not None
        and (re == question.id or (re is None and addresses == [question.author]))
        and all(isinstance(body, Note | Answer) for body in bodies)
    )
    arguments = [
        [format_recipient(peer, recipient) for recipient in recipients],
        [[body.kind, wire.dump(body) | dict.fromkeys(_DERIVED_FIELDS, "")] for body in bodies],
        re or "",
        [[file.name, file.sha256] for file in files],
    ]
    entry = replay_action(peer, turn, ITEM, arguments)
    earlier_ids = (entry.result or "").split() if entry else []
    return SendAction(peer, turn, arguments, question if is_reply else None, earlier_ids)


def _find_served_question(peer: LocalPeer, turn: TurnRecord) -> StoredMessage | None:
    causes = peer.home.turns.list_causes("pending")
    messages = (find_message(peer, cause.subject) for cause in causes if cause.turn_id == turn.id)
    return next((entry for entry in messages if entry and entry.kind == "question"), None)


def find_open_alert(peer: LocalPeer, bodies: Sequence[Body]) -> list[str]:
    """Return the id of the unresolved alert that a publication repeats, or nothing (CAUSE-11)."""
    match bodies:
        case [Alert(text=text, severity=severity)]:
            severities = _SEVERITIES[_SEVERITIES.index(severity) :]
            return peer.home.messages.list_open_alert_ids(text, severities)[:1]
    return []


def was_sent_by_earlier_turn(peer: LocalPeer, item_id: str) -> bool:
    """Return whether the caller is a turn that repeats or continues the one that sent an item.

    An operation that refuses to do the same thing twice must not fail such a turn.
    """
    from peer.agents.journal.replay import find_calling_turn

    turn = find_calling_turn(peer)
    return turn is not None and any(
        entry.turn_id != turn.id and item_id in (entry.result or "").split()
        for entry in peer.home.journal.list_entries(turn.journal_id)
    )


def get_delivery_state(
    peer: LocalPeer, ids: Sequence[str]
) -> Literal["queued", "delivered", "held"]:
    """Return the present state of items that an earlier turn has sent, as `Sent.state`."""
    states = set()
    for item_id in ids:
        with suppress(NotFoundError):
            message = peer.home.messages.get(item_id)
            is_unwritten = message.state == "paged" and not (
                message.delivered_at or message.acknowledged_at or message.processed_at
            )
            states.add("waiting" if is_unwritten else message.state)
    if "held" in states:
        return "held"
    return "queued" if "waiting" in states else "delivered"
