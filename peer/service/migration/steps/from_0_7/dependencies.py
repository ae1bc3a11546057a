"""Give each assignment a list of dependencies instead of one."""

from __future__ import annotations

import json

from peer.service.migration.steps.stored_peer import StoredPeer


def list_dependencies(peer: StoredPeer) -> None:
    """Convert each dependency, and let a question that nobody has yet wait for its answer.

    One that has failed stays so until it is retried, as its requester was told.
    """
    for row in peer.select("SELECT * FROM assignment"):
        agent = "" if row["after_peer"] == row["requester"] else row["after_peer"]
        after = [{"id": row["after"], "agent": agent}] if row["after"] else []
        is_waiting = row["after_peer"] and row["state"] in ("blocked", "queued", "offered")
        state, watched = ("blocked", "") if is_waiting else (row["state"], row["watched"])
        peer.db.execute(
            "UPDATE assignment SET after = ?, state = ?, watched = ? WHERE id = ?",
            (json.dumps(after), state, watched, row["id"]),
        )
    peer.db.execute("ALTER TABLE assignment DROP COLUMN after_peer")
    peer.db.execute("ALTER TABLE assignment DROP COLUMN after_state")
