"""Give the causes and turns of version 0.6 their requests, and convert calls and snapshots.

No cause or call changes its state. A call keeps its id, which remains its `Idempotency-Key`.
"""

from __future__ import annotations

import json
from hashlib import sha256

from peer.service.migration.steps.encodings import (
    ITEM_ID_CHARS,
    encode_base32,
    hash_action,
    hash_json,
    truncate,
)
from peer.service.migration.steps.stored_peer import Json, StoredPeer

_PROPOSAL = "proposed_change"
_MAX_JOURNAL_CHARS = 2_000
_DEFAULT_PRIORITY = 2
# The subject of a call's cause is the call's id, and for a further journal also a suffix.
_SELECT_SHARED_CALLS = """
    SELECT call.*, subject, cause.journal_id AS other_journal, parent_turn FROM turn_cause AS cause
    JOIN call ON call.id = substr(subject, 1, instr(subject || '/', '/') - 1)
    WHERE kind = 'call' AND parent_turn AND cause.journal_id <> call.journal_id ORDER BY row_id
"""


def convert_turns(agent: StoredPeer) -> None:
    """Convert the work of an agent or a copy."""
    _open_requests(agent)
    _split_shared_calls(agent)
    _convert_snapshots(agent)
    # A repeated turn recognizes its proposal by all fields of the edit, which has a new one.
    for row in agent.select("SELECT details FROM approval WHERE kind = ?", _PROPOSAL):
        edit = json.loads(row["details"])["edit"]
        digests = (hash_action(_PROPOSAL, [*edit, ""]), hash_action(_PROPOSAL, edit))
        agent.db.execute("UPDATE journal_entry SET digest = ? WHERE digest = ?", digests)


def _open_requests(agent: StoredPeer) -> None:
    """Give each input a request. Those that share a journal share it, unless they were split."""
    inputs = agent.select(
        "SELECT * FROM turn_cause WHERE parent_turn IS NULL"
        " AND (journal_id OR state NOT IN ('passive', 'handled', 'dropped')) ORDER BY row_id"
    )
    # The first cause of a turn names its request, although a passive one may have come earlier.
    turns = agent.select("SELECT id, journal_id, causes FROM turn")
    leaders = {
        turn["id"]: (first["kind"], first["id"])
        for turn in turns
        for first in json.loads(turn["causes"])[:1]
    }
    leading_keys, owners = {*leaders.values()}, agent.list_own_machines()
    inputs.sort(key=lambda cause: (cause["kind"], cause["subject"]) not in leading_keys)
    by_journal: dict[int | None, str] = {}
    by_cause: dict[tuple[str, str] | None, str] = {}
    for cause in inputs:
        is_shared = cause["journal_id"] and not cause["is_isolated"]
        request_id = by_journal.get(cause["journal_id"]) if is_shared else None
        request_id = request_id or _open_request(agent, cause, owners)
        agent.put_row("turn_cause", cause | {"request_id": request_id})
        by_cause[cause["kind"], cause["subject"]] = request_id
        by_journal.setdefault(cause["journal_id"], request_id)
    for turn in turns:
        request_id = by_cause.get(leaders.get(turn["id"])) or by_journal.get(turn["journal_id"], "")
        agent.db.execute("UPDATE turn SET request_id = ? WHERE id = ?", (request_id, turn["id"]))
    agent.db.execute(
        "UPDATE turn_cause SET request_id = (SELECT request_id FROM turn WHERE id = parent_turn)"
        " WHERE parent_turn IN (SELECT id FROM turn)"
    )


def _open_request(agent: StoredPeer, cause: Json, owners: set[str]) -> str:
    """Store the request that an input starts, and return its id."""
    kind, subject = cause["kind"], cause["subject"]
    is_item_id = len(subject) == ITEM_ID_CHARS and subject.isalnum()
    derived_id = encode_base32(hash_json([agent.name, kind, subject]))[:ITEM_ID_CHARS]
    request = {
        "id": subject if is_item_id else derived_id,
        "requester": "",
        "added_at": cause["added_at"],
        "is_by_owner": False,
        "routine": subject.rpartition("/")[0] if kind == "routine" else "",
        "parent_id": "",
        "goal": "",
        "priority": _DEFAULT_PRIORITY,
        "cancelled_at": 0,
    }
    if item := agent.find_item(subject):
        request["requester"] = item["author"]
    if item and kind != "linked":
        is_personal = not (item["auto"] or item["fields"].get("agent"))
        is_owner = item["author"].removesuffix(f"@{agent.cluster}") in owners
        request["is_by_owner"] = is_personal and is_owner
        request["priority"] = item["fields"].get("priority", _DEFAULT_PRIORITY)
    agent.put_row("request", request)
    return str(request["id"])


def _split_shared_calls(agent: StoredPeer) -> None:
    """Give each journal its own call. It now recognizes no other, and would make it again."""
    for call in agent.select(_SELECT_SHARED_CALLS):
        subject, journal_id, turn_id = map(call.pop, ("subject", "other_journal", "parent_turn"))
        [entry] = agent.select(
            "SELECT max(text) AS text, max(result) AS result FROM journal_entry WHERE id = ?",
            call["entry_id"],
        )
        twin = call | {
            "id": encode_base32(sha256(subject.encode()).digest()[:16]),
            "journal_id": journal_id,
            "turn_id": turn_id,
            "changed_at": 0,
        }
        if call["state"] in ("held", "approved", "sending", "unknown"):
            reason = f"the identical call {call['id'][:8]} of another request stands for it"
            twin.update(state="withdrawn", reason=reason, send_count=0, is_approved=False)
            entry["result"] = f"It was withdrawn: {reason}."
        text = truncate(entry["text"] or "", _MAX_JOURNAL_CHARS)
        twin["entry_id"] = agent.add_journal_entry(turn_id, "call", "", entry["result"] or "", text)
        agent.put_row("call", twin)


def _convert_snapshots(agent: StoredPeer) -> None:
    """Store each pair of commits under "", which stands for the agent's own directory."""
    for turn in agent.select("SELECT id, changes FROM turn WHERE changes <> ''"):
        changes = json.loads(turn["changes"])
        for name in ("commits", "undo_commits"):
            changes[name] = {"": changes[name]} if changes.get(name) else {}
        sql = "UPDATE turn SET changes = ? WHERE id = ?"
        agent.db.execute(sql, (json.dumps(changes), turn["id"]))
    if unfinished := agent.get_state("agent_unfinished_undo"):
        directory, *commits = json.loads(unfinished)
        agent.put_state("agent_unfinished_undo", json.dumps([directory, {"": commits}]))
