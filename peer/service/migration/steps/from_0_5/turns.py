"""Give the turns of version 0.5 their journals, and its causes the kinds and states of 0.6.

Version 0.5 had no journals. They are rebuilt from the causes that each turn was given and from the
items that it sent, so a killed turn is repeated, and a waiting one continued, like a new one.
"""

from __future__ import annotations

import json
from bisect import bisect_left

from peer.service.migration.steps.encodings import encode_json, hash_action
from peer.service.migration.steps.stored_peer import Json, StoredPeer

_Turns = dict[int | None, Json]  # By id, in ascending order.
_FOLLOW_UP = "follow_up"
_TIMED_KINDS = ("schedule", _FOLLOW_UP)
_ROUTINE_DEFAULTS = {
    **dict.fromkeys(("every", "when", "watch", "zone", "notice"), ""),
    **dict.fromkeys(("condition_error", "folder_digest", "folder_error"), ""),
    **dict.fromkeys(("next_at", "delay_ms", "depth", "poll_at", "check_started_at"), 0),
    **dict.fromkeys(("failures", "is_failure_reported"), 0),
    "is_approved": 1,
}


def add_routine(agent: StoredPeer, name: str, **columns: object) -> None:
    """Store a routine or a reminder."""
    agent.put_row("routine", {"name": name, **_ROUTINE_DEFAULTS, **columns})


def convert_turns(agent: StoredPeer, *, is_heartbeat_default: bool, has_checklist: bool) -> None:
    """Convert an agent's turns and causes."""
    causes = agent.select("SELECT * FROM turn_cause ORDER BY row_id")
    turns = _assign_journals(agent, causes)
    for cause in causes:
        agent.put_row("turn_cause", cause | _convert_cause(agent, cause, turns))
    agent.db.execute(  # The input that waited for these has been pruned.
        "UPDATE turn_cause SET state = 'pending', parent_turn = NULL, journal_id = NULL"
        " WHERE state = 'arrived' AND coalesce(journal_id, 0) NOT IN (SELECT journal_id"
        " FROM turn_cause WHERE parent_turn IS NULL AND state <> 'dropped' AND journal_id)"
    )
    for old in (cause for cause in causes if cause["kind"] in _TIMED_KINDS):
        [cause] = agent.select("SELECT * FROM turn_cause WHERE row_id = ?", old["row_id"])
        if cause["kind"] == _FOLLOW_UP:
            _convert_follow_up(agent, cause, turns.get(old["parent_turn"]))
        else:
            set_by = "default" if is_heartbeat_default else "owner"
            _convert_to_run(agent, cause, set_by, reports=has_checklist or not is_heartbeat_default)
    _record_sent_items(agent, [*turns.values()])
    for cause in agent.select("SELECT turn_id FROM turn_cause WHERE state = 'failed'"):
        agent.add_journal_entry(cause["turn_id"], "notice", "", "")  # Its sender has been told.


def _assign_journals(agent: StoredPeer, causes: list[Json]) -> _Turns:
    """Put each turn into the journal of the one that it repeats or continues, and return all."""
    earlier_ids = {(cause["kind"], cause["subject"]): cause["parent_turn"] for cause in causes}
    turns: _Turns = {}
    for turn in agent.select("SELECT * FROM turn ORDER BY id"):
        given = json.loads(turn["causes"])
        keys = [(entry["kind"], entry["id"]) for entry in given]
        earlier = [turns.get(earlier_ids.get(key)) for key in keys if key[0] != _FOLLOW_UP]
        earlier += [turns.get(earlier_ids.get(("failed", key[1]))) for key in keys]
        turn["journal_id"] = next((other["journal_id"] for other in earlier if other), turn["id"])
        turn["causes"] = encode_json([*map(_convert_description, given)])
        if turn["outcome"] != "done":
            earlier_ids |= {("failed", subject): turn["id"] for _, subject in keys}
        agent.put_row("turn", turn)
        turns[turn["id"]] = turn
    return turns


def _convert_description(cause: Json) -> Json:
    if cause["kind"] not in _TIMED_KINDS:
        return cause
    name = _name_routine(cause["kind"], cause["id"])
    return cause | {"kind": "routine", "id": f"{name}/{cause['id']}", "routine": name}


def _name_routine(kind: str, subject: str) -> str:
    return f"follow-up-{subject}" if kind == _FOLLOW_UP else "heartbeat"


def _convert_cause(agent: StoredPeer, cause: Json, turns: _Turns) -> Json:
    """Return the changes that make a cause an input or an outcome of a journal."""
    is_item = cause["kind"] in ("message", "alert", "proposal")
    item = agent.find_item(cause["subject"]) if is_item else None
    question = item if item and item["kind"] == "question" else None
    parent, turn, state = (
        turns.get(cause["parent_turn"]),
        turns.get(cause["turn_id"]),
        cause["state"],
    )
    # An outcome that was set aside becomes an input, so that the owner can still retry it.
    is_input = question or cause["kind"] == _FOLLOW_UP or state in ("failed", "waiting")
    if cause["parent_turn"] and not is_input:
        state = "arrived" if state in ("pending", "held") else state
        return {"state": state, "journal_id": parent and parent["journal_id"]}
    if state == "waiting":
        turn = parent or turn
    changes = {"parent_turn": None, "journal_id": turn and turn["journal_id"]}
    # Version 0.5 took any reply for the answer, and so has the asker.
    if state == "handled" or (question and _has_reply(agent, question)):
        return changes | {"state": "handled", "is_served": True, "is_isolated": False}
    if state == "waiting" and turn:
        return changes | {"is_served": True, "is_isolated": True, "failures": 0}
    if turn and turn["outcome"] != "done" and state != "passive":
        # A turn could have several questions, each of which needs its own final text.
        return changes | {"is_isolated": bool(cause["is_isolated"] or question)}
    state = "pending" if state == "waiting" else state
    return changes | {"state": state, "journal_id": None, "turn_id": None}


def _has_reply(agent: StoredPeer, question: Json) -> bool:
    return agent.has_rows(
        "item WHERE thread = ? AND thread <> id AND is_local AND NOT auto"
        " AND kind IN ('note', 'answer') AND json_extract(CAST(data AS TEXT), '$.re') = ?",
        question["thread"],
        question["id"],
    )


def _convert_follow_up(agent: StoredPeer, cause: Json, parent: Json | None) -> None:
    """Turn a follow-up into a reminder, or into the delay of the questions that wait for it."""
    is_pending = cause["state"] == "pending"
    is_delay = is_pending and parent and _delay_questions(agent, parent, cause["due_at"])
    is_in_future = is_pending and cause["turn_id"] is None
    if cause["state"] != "handled" and not is_delay:
        add_routine(
            agent,
            _name_routine(_FOLLOW_UP, cause["subject"]),
            text=f"Follow up on turn {cause['subject']}: {parent['summary'] if parent else ''}",
            set_by="agent",
            added_at=cause["added_at"],
            computed_at=cause["added_at"],
            depth=cause["depth"],
            next_at=cause["due_at"] if is_in_future else 0,
        )
    if is_delay or is_in_future:
        agent.db.execute("DELETE FROM turn_cause WHERE row_id = ?", [cause["row_id"]])
    else:
        _convert_to_run(agent, cause, "agent", reports=True)


def _delay_questions(agent: StoredPeer, turn: Json, due_at: int) -> bool:
    """Delay the questions that wait only for a turn's follow-up, and return whether any do."""
    outcomes = "turn_cause WHERE journal_id = ? AND state IN ('awaited', 'arrived')"
    if agent.has_rows(outcomes, turn["journal_id"]):
        return False
    sql = (
        "UPDATE turn_cause SET due_at = ?"
        " WHERE journal_id = ? AND parent_turn IS NULL AND state = 'waiting'"
    )
    return agent.db.execute(sql, (due_at, turn["journal_id"])).rowcount > 0


def _convert_to_run(agent: StoredPeer, cause: Json, set_by: str, *, reports: bool) -> None:
    """Turn a due schedule or follow-up into the run of a routine."""
    name = _name_routine(cause["kind"], cause["subject"])
    subject = f"{name}/{cause['subject']}"
    run = {"subject": subject, "routine": name, "set_by": set_by, "trigger": "slot"}
    agent.put_row("routine_run", run | {"due_at": cause["added_at"], "folder": ""})
    changes = {"kind": "routine", "subject": subject}
    reports_to_owner = reports and cause["state"] == "pending"
    agent.put_row("turn_cause", cause | changes | {"reports_to_owner": reports_to_owner})


def _record_sent_items(agent: StoredPeer, turns: list[Json]) -> None:
    """Add each item that a turn has sent to its journal."""
    starts = [turn["after_row_id"] for turn in turns]
    for row in agent.select("SELECT id FROM item WHERE is_local AND NOT auto ORDER BY row_id"):
        item = agent.find_item(row["id"])
        position = bisect_left(starts, item["row_id"]) if item else 0
        if not (item and position and (fields := item["fields"]).get("agent")):
            continue
        name = item["audience"].removesuffix(f"@{agent.cluster}")
        arguments = [
            ["/".join(filter(None, [name, fields.get("to_session")]))],
            [[item["kind"], fields["body"] | {"preferred_peers": "", "known_answer": ""}]],
            fields.get("re") or "",
            [file["name"] for file in fields.get("attachments", ())],
        ]
        digest = hash_action("item", arguments)
        agent.add_journal_entry(turns[position - 1]["id"], "item", digest, item["id"])
