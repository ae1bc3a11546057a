"""Give the turns of version 0.5 their journals, and its causes their current kinds and states.

Version 0.5 had no journals. They are rebuilt from the causes that each turn was given and from the
items that it sent, so a killed turn is repeated, and a waiting one continued, like a new one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Any

from peer.agents.journal.mail import describe_send
from peer.agents.journal.replay import hash_arguments
from peer.agents.journal.store import ITEM, NOTICE, JournalStore
from peer.agents.routines.runs import is_idle_heartbeat
from peer.agents.routines.store import RoutineRun, RoutineStore, StoredRoutine
from peer.agents.runner.lifecycle import describe_failure
from peer.agents.turns.causes import find_cause_message, list_own_replies
from peer.agents.turns.outcomes import list_outcomes
from peer.agents.turns.store import HEARTBEAT, Cause, TurnRecord, TurnStore
from peer.bus.mail.recipients import Recipient, format_recipient
from peer.bus.mail.sender import find_message
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical

_FOLLOW_UP = "follow_up"
_TIMED_KINDS = ("schedule", _FOLLOW_UP)


def convert_turns(agent: LocalPeer) -> None:
    """Convert an agent's turns and causes, once it has its routines. Requires a transaction."""
    db = agent.home.db
    store = agent.home[TurnStore]
    db.write("UPDATE turn_cause SET state = 'waiting' WHERE state = 'open'")
    rows = db.read(f"SELECT {', '.join(Cause._fields)} FROM turn_cause ORDER BY row_id")
    causes = [Cause(*row) for row in rows]
    turns = _assign_journals(agent, causes)
    for cause in causes:
        store.save_cause(_convert_cause(agent, cause, turns))
    for outcome in store.list_causes("arrived"):
        if not store.list_inputs(outcome.journal_id or 0):  # The request has been pruned.
            store.save_cause(outcome._replace(state="pending", parent_turn=None, journal_id=None))
    for cause in causes:
        if cause.kind in _TIMED_KINDS:
            _convert_timed_cause(agent, cause, turns.get(cause.parent_turn))
    _record_sent_items(agent, [*turns.values()])
    for cause in store.list_causes("failed"):  # Their senders have been told.
        digest = hash_arguments(NOTICE, [cause.subject, describe_failure(agent, cause)])
        agent.home[JournalStore].add_entry(cause.turn_id or 0, NOTICE, digest=digest, result="")


def _assign_journals(agent: LocalPeer, causes: Sequence[Cause]) -> dict[int | None, TurnRecord]:
    """Put each turn into the journal of the one that it repeats or continues, and return all."""
    store = agent.home[TurnStore]
    earlier_ids = {(cause.kind, cause.subject): cause.parent_turn for cause in causes}
    turns: dict[int | None, TurnRecord] = {}
    for turn in reversed(store.list_turns()):
        given = canonical.decode(turn.causes.encode())
        keys = [(entry["kind"], entry["id"]) for entry in given]
        earlier = [turns.get(earlier_ids.get(key)) for key in keys if key[0] != _FOLLOW_UP]
        earlier += [turns.get(earlier_ids.get(("failed", key[1]))) for key in keys]
        journal_id = next((other.journal_id for other in earlier if other), turn.id)
        if turn.outcome != "done":
            earlier_ids |= {("failed", subject): turn.id for _, subject in keys}
        text = canonical.encode([*map(_convert_description, given)]).decode()
        store.update_turn(turn.id, journal_id=journal_id, causes=text)
        turns[turn.id] = turn._replace(journal_id=journal_id)
    return turns


def _convert_description(cause: dict[str, Any]) -> dict[str, Any]:
    if cause["kind"] not in _TIMED_KINDS:
        return cause
    name = _name_routine(cause["kind"], cause["id"])
    return cause | {"kind": "routine", "id": f"{name}/{cause['id']}", "routine": name}


def _name_routine(kind: str, subject: str) -> str:
    return f"follow-up-{subject}" if kind == _FOLLOW_UP else HEARTBEAT


def _convert_cause(agent: LocalPeer, cause: Cause, turns: Mapping[int | None, TurnRecord]) -> Cause:
    """Return a cause as a request or an outcome of a journal."""
    message = find_cause_message(agent, cause)
    question = message if message and message.kind == "question" else None
    parent = turns.get(cause.parent_turn)
    turn = turns.get(cause.turn_id)
    # An outcome that was set aside becomes a request, so that the owner can still retry it.
    if cause.parent_turn and not (
        question or cause.kind == _FOLLOW_UP or cause.state in ("failed", "waiting")
    ):
        return cause._replace(
            state="arrived" if cause.state in ("pending", "held") else cause.state,
            journal_id=parent.journal_id if parent else None,
        )
    if cause.state == "waiting":
        turn = parent or turn
    request = cause._replace(parent_turn=None, journal_id=turn.journal_id if turn else None)
    # Version 0.5 took any reply for the answer, and so has the asker.
    if cause.state == "handled" or (question and list_own_replies(agent, question)):
        return request._replace(state="handled", is_served=True, is_isolated=False)
    if cause.state == "waiting" and turn:
        return request._replace(is_served=True, is_isolated=True, failures=0)
    if turn and turn.outcome != "done" and cause.state != "passive":
        # A turn could have several questions, each of which needs its own final text.
        return request._replace(is_isolated=bool(cause.is_isolated or question))
    state = "pending" if cause.state == "waiting" else cause.state
    return request._replace(state=state, journal_id=None, turn_id=None)


def _convert_timed_cause(agent: LocalPeer, old: Cause, parent: TurnRecord | None) -> None:
    """Turn a due schedule into a run of the heartbeat, and a follow-up into a reminder."""
    store = agent.home[TurnStore]
    routines = agent.home[RoutineStore]
    cause = store.find_cause(old.kind, old.subject) or old
    name = _name_routine(old.kind, old.subject)
    routine = routines.find(name) or StoredRoutine(name, cause.text)
    if old.kind == _FOLLOW_UP:
        routine = routine._replace(
            text=f"Follow up on turn {old.subject}: {parent.summary if parent else ''}",
            set_by="agent",
            added_at=cause.added_at,
            computed_at=cause.added_at,
            depth=cause.depth,
        )
        if cause.state == "pending" and _delay_questions(agent, parent, cause.due_at):
            store.remove_cause(cause)
            return
        if cause.state == "pending" and cause.turn_id is None:
            store.remove_cause(cause)
            routines.save(routine._replace(next_at=cause.due_at))
            return
        if cause.state != "handled":
            routines.save(routine)
    subject = f"{name}/{old.subject}"
    routines.save_run(RoutineRun(subject, name, routine.set_by, "slot", cause.added_at))
    agent.home.db.write(
        "UPDATE turn_cause SET kind = 'routine', subject = ?, reports_to_owner = ?"
        " WHERE kind = ? AND subject = ?",
        subject,
        cause.state == "pending" and not is_idle_heartbeat(agent, routine),
        old.kind,
        old.subject,
    )


def _delay_questions(agent: LocalPeer, turn: TurnRecord | None, due_at: int) -> bool:
    """Delay the questions that wait only for a turn's follow-up, and return whether any do."""
    store = agent.home[TurnStore]
    if turn is None or list_outcomes(agent, turn.journal_id):
        return False
    waiting = [cause for cause in store.list_inputs(turn.journal_id) if cause.state == "waiting"]
    for cause in waiting:
        store.save_cause(cause._replace(due_at=due_at))
    return bool(waiting)


def _record_sent_items(agent: LocalPeer, turns: Sequence[TurnRecord]) -> None:
    """Add each item that a turn has sent to its journal. `turns` is in ascending order."""
    starts = [turn.after_row_id for turn in turns]
    sql = "SELECT row_id, id FROM item WHERE is_local = 1 AND auto = 0 ORDER BY row_id"
    for row_id, item_id in agent.home.db.read(sql):
        position = bisect_left(starts, row_id)
        message = find_message(agent, item_id)
        if not (position and message and message.agent):
            continue
        item = load_stored_item(message.data, understood=True)
        label = format_recipient(agent, Recipient(message.audience, item.head.to_session))
        bodies = [item.body] if item.body else []
        arguments = describe_send([label], bodies, item.head.re, item.head.attachments)
        agent.home[JournalStore].add_entry(
            turns[position - 1].id, ITEM, digest=hash_arguments(ITEM, arguments), result=item_id
        )
