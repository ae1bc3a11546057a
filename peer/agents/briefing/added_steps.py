"""Find the steps that a lead's turns on its host's notes have added to a request (ASSIGN-8)."""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.journal.store import JournalEntry, JournalStore
from peer.agents.turns.repairs import is_hosts_note
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.home.local_peer import LocalPeer


def list_added_steps(
    agent: LocalPeer, turns: Sequence[TurnRecord]
) -> dict[TurnRecord, list[JournalEntry]]:
    """Return the turns on notes that have added steps to some other turns, with those actions."""
    store, journal_ids = agent.home[TurnStore], {turn.journal_id for turn in turns}
    causes = (cause for key in journal_ids for cause in store.list_journal_causes(key))
    ids = {cause.subject for cause in causes if cause.parent_turn is not None}
    ids -= {item_id for key in journal_ids for item_id in store.list_sent_ids(key)}
    own_ids = [each.id for each in agent.home.messages.get_many(ids).values() if each.is_local]
    notes = {request.id for each in own_ids if (request := store.find_sending_request(each))}
    repairs = [
        turn
        for note_id in notes
        if is_hosts_note(agent, note_id)
        for turn in store.list_request_turns(note_id)
        if turn.journal_id not in journal_ids
    ]
    added: dict[TurnRecord, list[JournalEntry]] = {}
    for turn in repairs:
        for entry in agent.home[JournalStore].list_entries(turn.journal_id):
            if entry.turn_id == turn.id and entry.result in own_ids:
                added.setdefault(turn, []).append(entry)
    return added
