"""Describe the entries of a journal, for later turns and for `peer agent log`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from peer.agents.journal.store import CANCELLATION, ITEM, NOTICE, JournalEntry
from peer.agents.turns import causes
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, TypedRow
from soma_protocol.messages import Completion
from soma_protocol.page import ALL


class QuotedMessage(TypedRow):
    """A message or a reply as a briefing quotes it.

    Attributes:
        id: Its id, for `Turn.read`.
        sender: The sender's name.
        text: Its text, which may be cut.
    """

    id: str
    sender: str
    text: str


class JournalAction(TypedRow):
    """An action of a turn, or one of the items that an action has sent.

    Attributes:
        turn: The id of the turn that performed it.
        kind: The kind of the item, or of the entry, such as `tool_call` or `task`.
        text: The item's text, or a description.
        result: The result, or None if the outcome is unknown. An item is `sent`, `held`, `dropped`
            or `erased`.
        replayed_in: The latest turn that used the entry instead of acting again, or None.
        id: Only for an item: its id.
        to: Only for an item: its recipient's name, `all`, or "" if it is erased.
        replies: Only for a question in a briefing: the replies that have been read.
        outcome: Only for a changing call: `done`, `refused`, `unknown`, `held` or `denied`.
        call: Only for a changing call: its id.
        mail: Only in a briefing, for a call that has sent a mail: the id of that mail.
        files: The files that this mail had.
        decision: Only in the log, for a call that a person has decided: "approved by NAME", or
            "denied by NAME".
    """

    turn: int
    kind: str
    text: str
    result: str | None
    replayed_in: int | None
    id: str | None = None
    to: str | None = None
    replies: Sequence[QuotedMessage] = ()
    outcome: str | None = None
    call: str | None = None
    mail: str | None = None
    files: Sequence[str] = ()
    decision: str | None = None


def describe_actions(
    peer: LocalPeer, entries: Iterable[JournalEntry], calls: Mapping[int, Row] | None = None
) -> Iterator[JournalAction]:
    """Yield a row for each action, or for each item of one that sent several.

    Args:
        peer: The agent.
        entries: Entries of its journals.
        calls: Further fields of the rows of changing calls, by the id of their entry.
    """
    for entry in entries:
        describe = partial(
            JournalAction,
            turn=entry.turn_id,
            kind=entry.kind,
            text=entry.text,
            result=entry.result,
            replayed_in=None if entry.last_turn_id == entry.turn_id else entry.last_turn_id,
        )
        if entry.kind not in (ITEM, NOTICE):
            yield describe(**(calls or {}).get(entry.id, {}))
            continue
        for item_id in (entry.result or "").split():
            message = find_message(peer, item_id)
            if message is None:
                yield describe(id=item_id, to="", result="erased")
            elif message.kind != Completion.kind:
                yield describe(
                    id=item_id,
                    to=ALL if message.audience == ALL else peer.short_name(message.recipient),
                    kind=NOTICE if message.auto and message.kind == "note" else message.kind,
                    text=causes.get_text(message) + causes.describe_files(message),
                    result=message.state if message.state in ("held", "dropped") else "sent",
                )


def format_action(row: JournalAction) -> str:
    """Return the heading of an action, which quotes no text."""
    if row.kind == CANCELLATION:
        return "cancelled"
    if row.decision:
        return f"{format_action(JournalAction.from_row(row | {'decision': None}))}, {row.decision}"
    if row.outcome not in (None, "unknown"):
        return f"{row.kind}, {row.outcome}"
    if row.id is None:
        is_unknown = row.result is None or row.outcome == "unknown"
        suffix = ", which started and whose outcome is unknown" if is_unknown else ""
        return f"{row.kind.replace('_', ' ')}{suffix}"
    recipient = f" to {row.to}" if row.to else ""
    states = {"held": ", held for approval", "dropped": ", not sent", "erased": ", erased"}
    return f"{row.kind} {row.id[:8]}{recipient}{states.get(row.result or '', '')}"
