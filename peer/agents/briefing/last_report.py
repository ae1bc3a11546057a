"""Find the report that a routine has last sent to the owner (ROUTINE-9).

Other work pushes a routine's earlier turns out of the briefing, and it would then repeat its news.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.briefing.models import TurnMemory
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.causes import get_text
from peer.agents.turns.store import Cause
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.text import format_timestamp, truncate
from peer.trust.policy import build_classifier

MAX_REPORT_CHARS = 4_000
_SCANNED_MESSAGES = 100


def find_last_report(peer: LocalPeer, given: Sequence[Cause]) -> TurnMemory | None:
    """Return the last note to the owner of an earlier run of a turn's routine, or None.

    A mail's run gets none, because the run before it was about another correspondent.
    """
    store = peer.home[RoutineStore]
    cause = next((cause for cause in given if cause.routine), None)
    run = store.find_run(cause.subject) if cause else None
    if cause is None or run is None or run.trigger == "mail":
        return None
    for item_id in store.list_sent_ids(run.routine, cause.journal_id or 0, _SCANNED_MESSAGES):
        message = find_message(peer, item_id)
        head = load_readable_head(message) if message and message.kind == "note" else None
        if message is None or head is None or head.is_progress or head.to_person:
            continue
        if build_classifier(peer).is_owner(message.audience):
            text = get_text(message)
            return TurnMemory(
                id=message.id,
                kind=message.kind,
                sender=peer.name,
                to=peer.short_name(message.audience),
                at=format_timestamp(head.at),
                text=truncate(text, MAX_REPORT_CHARS),
                is_part=len(text) > MAX_REPORT_CHARS,
            )
    return None
