"""Describe the entries of a journal, for later turns and for `peer agent log`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from peer.agents.journal.store import CANCELLATION, ITEM, NOTICE, JournalEntry
from peer.agents.turns import causes
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from soma_protocol.messages import Completion
from soma_protocol.page import ALL


def describe_actions(peer: LocalPeer, entries: Iterable[JournalEntry]) -> Iterator[Row]:
    """Yield a row for each action, or for each item of one that sent several.

    A row has `turn`, `kind`, `text` and `result`, which is None if the outcome is unknown.
    `replayed_in` is the latest turn that used the entry instead of acting again, or None. An item
    has its own kind, and also `id` and `to`.
    """
    for entry in entries:
        row: Row = {
            "turn": entry.turn_id,
            "kind": entry.kind,
            "text": entry.text,
            "result": entry.result,
            "replayed_in": None if entry.last_turn_id == entry.turn_id else entry.last_turn_id,
        }
        if entry.kind not in (ITEM, NOTICE):
            yield row
            continue
        for item_id in (entry.result or "").split():
            message = find_message(peer, item_id)
            if message is None:
                yield row | {"id": item_id, "to": "", "result": "erased"}
            elif message.kind != Completion.kind:
                yield row | {
                    "id": item_id,
                    "to": ALL if message.audience == ALL else peer.short_name(message.audience),
                    "kind": NOTICE if message.auto and message.kind == "note" else message.kind,
                    "text": causes.get_text(message),
                    "result": message.state if message.state in ("held", "dropped") else "sent",
                }


def format_action(row: Row) -> str:
    """Return the heading of a row of `describe_actions`, which quotes no text."""
    if row["kind"] == CANCELLATION:
        return "cancelled by the owner"
    if "id" not in row:
        suffix = ", which started and whose outcome is unknown" if row["result"] is None else ""
        return f"{row['kind'].replace('_', ' ')}{suffix}"
    recipient = f" to {row['to']}" if row["to"] else ""
    states = {"held": ", held for approval", "dropped": ", refused", "erased": ", erased"}
    return f"{row['kind']} {row['id'][:8]}{recipient}{states.get(row['result'], '')}"
