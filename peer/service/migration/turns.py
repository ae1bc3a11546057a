"""Give the causes and turns of version 0.6 their requests, and convert calls and snapshots.

No cause or call changes its state. A call keeps its id, which remains its `Idempotency-Key`.
"""

from __future__ import annotations

import json
from hashlib import sha256

from peer.agents.connections.states import MAX_JOURNAL_CHARS, format_call, store_call
from peer.agents.connections.store import CALL, OPEN_STATES, THE_OWNER, CallStore
from peer.agents.final_text import hash_notice
from peer.agents.journal.replay import hash_arguments
from peer.agents.journal.store import NOTICE, JournalStore
from peer.agents.runner.lifecycle import describe_stop
from peer.agents.turns.causes import find_cause_message
from peer.agents.turns.requests import open_request
from peer.agents.turns.store import Cause, TurnStore
from peer.agents.workspace.edits import Edit
from peer.agents.workspace.store import PROPOSAL
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.text import truncate
from peer.trust.approvals.store import ApprovalStore
from soma_protocol import canonical


def convert_turns(agent: LocalPeer) -> None:
    """Convert the work of an agent or a copy, after the schema. Requires a transaction."""
    _open_requests(agent)
    _keep_notices(agent)
    _convert_calls(agent.home)
    _convert_snapshots(agent.home)
    for row in agent.home[ApprovalStore].select(kind=PROPOSAL):
        # A repeated turn recognizes its proposal by all fields of the edit, which has a new one.
        old, new = row.details["edit"], list(Edit(*row.details["edit"]))
        agent.home.db.write(
            "UPDATE journal_entry SET digest = ? WHERE digest = ?",
            hash_arguments(PROPOSAL, new),
            hash_arguments(PROPOSAL, old),
        )


def _open_requests(agent: LocalPeer) -> None:
    """Give each input a request. Those that share a journal share it, unless they were split."""
    db, store = agent.home.db, agent.home[TurnStore]
    inputs = db.read(
        f"SELECT {', '.join(Cause._fields)} FROM turn_cause WHERE parent_turn IS NULL"
        " AND (journal_id OR state NOT IN ('passive', 'handled', 'dropped'))"
        " ORDER BY row_id"
    )
    # The first cause of a turn names its request, although a passive one may have come earlier.
    first_causes = {turn.id: json.loads(turn.causes)[:1] for turn in store.list_turns()}
    leaders = {(row["kind"], row["id"]) for rows in first_causes.values() for row in rows}
    causes = [Cause(*row) for row in inputs]
    causes.sort(key=lambda cause: (cause.kind, cause.subject) not in leaders)
    by_journal: dict[int | None, str] = {}
    for cause in causes:
        shared_id = by_journal.get(cause.journal_id, "") if cause.journal_id else ""
        opened = open_request(
            agent, cause._replace(request_id="" if cause.is_isolated else shared_id)
        )
        store.save_cause(opened)
        by_journal.setdefault(cause.journal_id, opened.request_id)
    for turn in store.list_turns():
        firsts = [store.find_cause(row["kind"], row["id"]) for row in first_causes[turn.id]]
        request_id = next((first.request_id for first in firsts if first), "")
        store.update_turn(turn.id, request_id=request_id or by_journal.get(turn.journal_id, ""))
    db.write(
        "UPDATE turn_cause SET request_id = (SELECT request_id FROM turn WHERE id = parent_turn)"
        " WHERE parent_turn IN (SELECT id FROM turn)"
    )


def _keep_notices(agent: LocalPeer) -> None:
    """Record the sent notices in their new words. A second one would wake the asker again."""
    store, journal = agent.home[TurnStore], agent.home[JournalStore]
    for cause in store.list_causes("failed", "held"):
        turns = store.list_journal_turns(cause.journal_id or 0)
        entries = journal.list_entries(cause.journal_id or 0)
        if turns and any(entry.kind == NOTICE for entry in entries):
            digest = hash_notice(find_cause_message(agent, cause), describe_stop(agent, cause))
            journal.add_entry(turns[-1].id, NOTICE, digest=digest, result="")


def _convert_calls(home: Home) -> None:
    home.db.write(
        "UPDATE call SET decided_by = CASE WHEN is_approved OR state = 'denied' THEN ? ELSE '' END,"
        " changed_at = coalesce((SELECT started_at FROM turn WHERE turn.id = turn_id), 0)",
        THE_OWNER,
    )
    # Two journals could share a call. Now each recognizes only its own, and would make it again.
    store = home[CallStore]
    for cause in home[TurnStore].list_history(CALL, ""):
        call = store.find(cause.subject)
        if call is None or not cause.parent_turn or cause.journal_id in (None, call.journal_id):
            continue
        text = truncate(format_call(call.call), MAX_JOURNAL_CHARS)
        twin = call._replace(
            id=canonical.encode_base32(sha256(cause.subject.encode()).digest()[:16]),
            journal_id=cause.journal_id or 0,
            entry_id=home[JournalStore].add_entry(cause.parent_turn, CALL, text=text),
            turn_id=cause.parent_turn,
            changed_at=0,
        )
        if call.state in OPEN_STATES:
            reason = f"the identical call {call.id[:8]} of another request stands for it"
            twin = twin._replace(state="withdrawn", reason=reason, send_count=0, is_approved=False)
        store_call(home, twin)


def _convert_snapshots(home: Home) -> None:
    """Store each pair of commits under "", which stands for the agent's own directory."""
    for turn in home[TurnStore].list_changing_turns(0, -1):
        changes = json.loads(turn.changes)
        for name in ("commits", "undo_commits"):
            changes[name] = {"": changes[name]} if changes.get(name) else {}
        home[TurnStore].update_turn(turn.id, changes=json.dumps(changes))
    if unfinished := home.state.get(state_keys.AGENT_UNFINISHED_UNDO):
        directory, *commits = json.loads(unfinished)
        home.state.put(state_keys.AGENT_UNFINISHED_UNDO, json.dumps([directory, {"": commits}]))
