"""Keep the tasks of version 0.4.

A task continues if no other machine has a part in it, and it uses no removed feature. Any other
unfinished task stops, because its reports would no longer be understood. Its submitter can
retry it.
"""

from __future__ import annotations

import json

from peer.service.migration.steps.encodings import encode_json
from peer.service.migration.steps.stored_peer import Json, StoredPeer

_FINISHED_STATES = ("done", "failed", "cancelled")
_REMOVED_REASON_CODES = (
    *("adopted", "budget_held", "cluster_budget", "overlap", "plan_budget_held"),
    "tools_missing",
)
_RESTRICTED_ORIGINS = ("autonomous", "proposal_id", "question_id")


def convert_tasks(peer: StoredPeer) -> None:
    """Convert every task, and name those that stop."""
    stopped_ids = []
    for task in peer.select("SELECT * FROM task ORDER BY row_id"):
        origin = json.loads(task["origin"])
        if task["state"] not in _FINISHED_STATES and not _can_continue(task, origin):
            _stop(peer, task)
            stopped_ids += [] if task["submitter"] else [task["id"][:8]]
        if origin.get("risky"):
            origin["approval_reason"] = "the planner has marked it as risky"
        if any(map(origin.get, _RESTRICTED_ORIGINS)):
            origin["by_agent"] = True  # This keeps it in the sandbox.
        incidents = [each for each in json.loads(task["incidents"]) if each["kind"] != "adoption"]
        if task["reason_code"] in _REMOVED_REASON_CODES:
            task["reason_code"] = ""
        # The charter is checked again at the start, which asks for any approval anew.
        changes = {"origin": encode_json(origin), "incidents": json.dumps(incidents)}
        peer.put_row("task", task | changes | {"awaiting_approval": 0})
    peer.db.execute("DELETE FROM task_standby")
    if stopped_ids:
        peer.urgent_notes.append(
            f"The unfinished tasks {', '.join(stopped_ids)} have stopped, because they used "
            "another machine or a removed feature. Start each again with `peer task retry`."
        )


def _can_continue(task: Json, origin: Json) -> bool:
    is_local = not (task["submitter"] or task["coordinator"] or task["assignee"])
    is_removed = task["method"] == "report" or json.loads(task["options"]).get("skill")
    return is_local and not (is_removed or any(map(origin.get, _RESTRICTED_ORIGINS)))


def _stop(peer: StoredPeer, task: Json) -> None:
    task.update(
        state="cancelled" if task["submitter"] else "failed",
        reason="the upgrade from version 0.4 has stopped it",
        reason_code="",
        since_ms=peer.system.now_ms,
        pending_commands="[]",
        slot=None,
    )
    if not task["submitter"]:  # The submitter takes it back, in a new term.
        task.update(coordinator="", term=task["term"] + bool(task["coordinator"]))
