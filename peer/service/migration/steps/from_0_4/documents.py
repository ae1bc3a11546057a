"""Find the signed rules that later versions cannot enforce (FORMAT-30).

A signed document cannot be rewritten, and ignoring a part of it would widen a right. So a steward
must replace it first. Each obstacle is an instruction with the commands of version 0.4.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress

from peer.service.migration.steps.stored_peer import Json, ObstacleError, StoredPeer

_REMOVED_EFFECTS = ("count-vote", "handle-task", "record-evidence", "store-knowledge")
_START_AGAIN = (
    "run `peer knowledge export DIR` and `peer uninstall`, because the network's root has {}, "
    "which later versions cannot verify; then move the home away, and with this version run "
    "`peer setup NEW_FOLDER` and `peer knowledge import DIR`"
)


def check_documents(peer: StoredPeer) -> None:
    """Raise `ObstacleError` for a rule that would be lost, and note those that become stricter."""
    documents = [json.loads(row["data"])["signed"] for row in peer.select("SELECT * FROM document")]
    # The peer may not have ticked since a steward of this home signed.
    network = peer.folder.suffix
    for path in sorted(peer.folder.parent.parent.glob(f"stewards/*{network}/documents/*.json")):
        with suppress(ValueError, KeyError):  # A damaged copy has no effect in either version.
            documents.append(json.loads(path.read_bytes())["signed"])
    roots = [document for document in documents if document["type"] == "soma/root/1"]
    # A new member verifies every root, so a later one cannot repair an earlier one.
    if any(role.get("threshold", 1) > 1 for root in roots for role in root["roles"]):
        raise ObstacleError(_START_AGAIN.format("required several signatures"))
    if any(root.get("keep") and root.get("generation") for root in roots):
        raise ObstacleError(_START_AGAIN.format("kept documents after a reset"))
    generation = max((root.get("generation") or 0 for root in roots), default=0)
    newest = {
        (document["type"], document.get("scope") or document.get("cluster", "")): document
        for document in sorted(documents, key=lambda document: document.get("version", 0))
        if (document.get("generation") or 0) == generation
    }
    if obstacles := [text for key in newest for text in _list_obstacles(key[1], newest[key])]:
        raise ObstacleError("; also ".join(obstacles))
    peer.urgent_notes += [
        text for document in newest.values() for text in _list_notes(peer, document)
    ]


def _list_obstacles(scope: str, document: Json) -> Iterator[str]:
    is_joint = document.get("threshold", 1) > 1 or "delegation" in document.get("roles", ())
    if document["type"] == "soma/delegation/1" and is_joint:
        yield (
            f"have a steward repeat `peer steward delegate '{scope}' --to NAME:KEY` "
            "without a threshold or the role `delegation`, then run `peer tick --all`"
        )
    if document["type"] == "soma/charter/1" and (parts := ", ".join(_name_lost_rules(document))):
        option = f"--scope '{scope or '*'}'"
        yield (
            f"have a steward save `peer charter show --toml {option}`, remove {parts}, and run "
            f"`peer charter sign FILE {option}`, then run `peer tick --all`"
        )


def _name_lost_rules(charter: Json) -> Iterator[str]:
    for budget in charter.get("budgets", ()):
        if budget["resource"] not in ("money", "tokens"):
            yield f"the budget for {budget['resource']}"
    for rule in charter.get("policy", ()):
        if rule["effect"] in _REMOVED_EFFECTS and rule["verdict"] != "allowed":
            yield f"the policy for {rule['effect']}"


def _list_notes(peer: StoredPeer, document: Json) -> Iterator[str]:
    if any(rule["verdict"] == "notice" for rule in document.get("policy", ())):
        yield "A charter's verdict `notice` now forbids. Replace it with `allowed` or `approve`."
    for pool in document.get("pools") or ():
        if pool["until"] > peer.system.now_ms:
            yield f"The pool {pool['name']} has ended; invite it again with `peer member invite`."
