"""Apply the rules of turns to the items that a turn sends.

Each call of `send_items` is one entry of the journal, which commits with its items (CAUSE-7). A
reply to the question that the turn serves is interim, because the turn may still send more or fail
(CAUSE-9).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Literal

from peer.kernel.base.journal import find_calling_turn
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.mail.messages import StoredMessage
from peer.kernel.storage.turns import TurnRecord
from soma_protocol import wire
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Answer, Attachment, Body, Note

ITEM = "item"  # The kind of journal entry.
# The routing of a question fills these in, and may decide differently in a repeated turn.
_DERIVED_FIELDS = ("preferred_peers", "known_answer")


def find_served_question(
    peer: LocalPeer, turn: TurnRecord, addresses: Sequence[str], bodies: Sequence[Body]
) -> StoredMessage | None:
    """Return the question that a turn serves, if the bodies are notes or answers for its asker."""
    if not all(isinstance(body, Note | Answer) for body in bodies):
        return None
    for cause in peer.home.turns.list_causes("pending"):
        if cause.turn_id == turn.id and cause.kind == "message":
            with suppress(NotFoundError):
                message = peer.home.messages.get(cause.subject)
                if message.kind == "question" and list(addresses) == [message.author]:
                    return message
    return None


def describe_arguments(
    addresses: Sequence[str], bodies: Sequence[Body], re: str | None, files: Sequence[Attachment]
) -> object:
    """Return the arguments by which the journal recognises the same items."""
    fields = [[body.kind, wire.dump(body) | dict.fromkeys(_DERIVED_FIELDS, "")] for body in bodies]
    return [list(addresses), fields, re or "", [[file.name, file.sha256] for file in files]]


def was_sent_by_earlier_turn(peer: LocalPeer, item_id: str) -> bool:
    """Return whether the caller is a turn that repeats or continues the one that sent an item.

    An operation that refuses to do the same thing twice must not fail such a turn.
    """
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
