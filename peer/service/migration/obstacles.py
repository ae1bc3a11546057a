"""Find the reasons why a peer must stay on version 0.4 (FORMAT-30).

Each obstacle is worded as an instruction, with the commands of version 0.4.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.home.clock import SystemClock
from peer.home.storage.paths import find_local_steward_documents, read_identity
from peer.platform.shell import quote_argument
from peer.service.migration.settings import convert_settings
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import CHARTER, DELEGATION, ROOT, ROSTER

# A merge or a cancellation counts before its confirmation, because the coordinator may be gone.
_SELECT_TASKS = """
    SELECT substr(id, 1, 8) FROM task WHERE NOT EXISTS (
        SELECT 1 FROM json_each(pending_commands)
        WHERE json_extract(value, '$.action') IN ('cancel', 'merged')
            AND json_extract(value, '$.data.merged') IS NOT 0
    ) AND
"""
_UNFINISHED = """
    state NOT IN ('done', 'failed', 'cancelled')
    AND (submitter = '' OR coordinator = '' OR (state = 'running' AND slot IS NOT NULL))
"""
_UNMERGED = """
    state = 'done' AND (submitter = '' OR coordinator = '')
    AND json_array_length(code, '$.landed') > 0 AND json_extract(code, '$.merged') IS NOT 1
"""
_STOPPED_WITH_WORK = """
    submitter = '' AND (state = 'failed' OR (state = 'cancelled' AND reason_code = 'taking_back'))
    AND coalesce(json_extract(code, '$.saved'), json_extract(code, '$.landed[0]')) IS NOT NULL
    AND json_extract(origin, '$.taken_back') IS NULL
"""
_REMOVED_EFFECTS = ("count-vote", "handle-task", "record-evidence", "store-knowledge")
_START_AGAIN = (
    "run `peer knowledge export DIR` and `peer uninstall`, because the network's root has {}, "
    "which version 0.5 cannot verify; then move the home away, and with 0.5 run `peer setup "
    "NEW_FOLDER` and `peer knowledge import DIR`"
)


def list_obstacles(folder: str, db: sqlite3.Connection) -> Iterator[str]:
    """Yield the steps that must precede the migration of a peer, given its old database."""
    identity = read_identity(folder)
    option = f"--as {identity.address}"
    for condition, instruction in (
        (_UNFINISHED, "wait for the unfinished tasks"),
        (_UNMERGED, "have their submitter run `peer task merge` for the unmerged tasks"),
        (_STOPPED_WITH_WORK, "retry or take back the stopped tasks that have work"),
    ):
        if ids := ", ".join(row[0] for row in db.execute(_SELECT_TASKS + condition)):
            yield f"{instruction} ({ids}), or discard each with `peer task cancel ID {option}`"
    try:
        convert_settings(folder)
    except UsageError as error:
        yield f"correct the settings ({error})"
    documents = [json.loads(data)["signed"] for (data,) in db.execute("SELECT data FROM document")]
    # The peer may not have ticked since a steward of this home signed.
    for path in find_local_steward_documents(folder, identity.network).values():
        with suppress(ValueError, KeyError):  # A damaged copy has no effect in either version.
            documents.append(json.loads(Path(path).read_bytes())["signed"])
    yield from _list_removed_features(documents)


def _list_removed_features(documents: list[dict[str, Any]]) -> Iterator[str]:
    """Yield an instruction for each removed feature in the signed parts of steward documents."""
    # A new member verifies every root, so a later one cannot repair an earlier one.
    roots = [document for document in documents if document["type"] == ROOT]
    if any(role.get("threshold", 1) > 1 for root in roots for role in root["roles"]):
        yield _START_AGAIN.format("required several signatures")
    elif any(root.get("keep") and root.get("generation") for root in roots):
        yield _START_AGAIN.format("kept documents after a reset")
    generation = max((root.get("generation") or 0 for root in roots), default=0)
    latest = {
        (document["type"], document.get("scope") or document.get("cluster", "")): document
        for document in sorted(documents, key=lambda document: document.get("version", 0))
        if (document.get("generation") or 0) == generation
    }
    for (kind, scope), document in latest.items():
        if kind == DELEGATION and (
            document.get("threshold", 1) > 1 or "delegation" in document.get("roles", ())
        ):
            yield (
                f"have a steward repeat `peer steward delegate {quote_argument(scope)} --to "
                "NAME:KEY` without a threshold or the role `delegation`, then run `peer tick --all`"
            )
        elif kind == CHARTER and (parts := ", ".join(_list_removed_rules(document))):
            option = f"--scope {quote_argument(scope or '*')}"
            yield (
                f"have a steward save `peer charter show --toml {option}`, remove {parts}, and run "
                f"`peer charter sign FILE {option}`, then run `peer tick --all`"
            )
        elif kind == ROSTER:
            yield from (
                f"have a steward end a pool with `peer member invite --cancel {pool['name']}`, "
                "then run `peer tick --all`"
                for pool in document.get("pools") or ()
                if pool["until"] > SystemClock().wall_ms()
            )


def _list_removed_rules(charter: dict[str, Any]) -> Iterator[str]:
    """Name the parts of a charter that would no longer be enforced as they were signed."""
    for budget in charter.get("budgets", ()):
        if budget["resource"] not in ("money", "tokens"):
            yield f"the budget for {budget['resource']}"
    for rule in charter.get("policy", ()):
        if rule["verdict"] == "notice" or rule["effect"] in _REMOVED_EFFECTS:
            yield f"the rule with the verdict {rule['verdict']} for {rule['effect']}"
