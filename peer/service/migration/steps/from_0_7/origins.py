"""Give each request of an outsider its origin."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import StoredPeer

_SELECT_EVENTS = """
    SELECT request.id, run.routine AS source
    FROM request JOIN turn_cause AS cause ON cause.request_id = request.id
        JOIN routine_run AS run USING (subject)
    WHERE run."trigger" IN ('when', 'watch')
"""
_SELECT_MAILS = """
    SELECT request.id, request.routine, email.sender, email.reply_to, email.run
    FROM request JOIN email ON email.request_id = request.id WHERE email.state = 'received'
"""
_SELECT_OPEN_CHILDREN = """
    SELECT id FROM request WHERE parent_id <> '' AND id IN (
        SELECT request_id FROM turn_cause WHERE state NOT IN ('handled', 'dropped')
        UNION SELECT request_id FROM routine WHERE next_at > 0)
"""


def add_origins(agent: StoredPeer) -> None:
    """Derive the origins from the stored events and mails.

    A request with several sources gets its own id. So does an open child, because only its
    parent's agent knows whether an outsider is behind it.
    """
    agent.db.execute("ALTER TABLE request ADD COLUMN origin TEXT NOT NULL DEFAULT ''")
    agent.db.execute("ALTER TABLE request ADD COLUMN is_confined INTEGER NOT NULL DEFAULT 0")
    agent.db.execute("ALTER TABLE turn ADD COLUMN was_confined INTEGER NOT NULL DEFAULT 0")
    sources = [(row["id"], row["id"]) for row in agent.select(_SELECT_OPEN_CHILDREN)]
    sources += [(row["id"], f"routine {row['source']}") for row in agent.select(_SELECT_EVENTS)]
    for row in agent.select(_SELECT_MAILS):
        is_first_source = row["routine"] == row["run"].rpartition("/")[0]
        is_identified = row["sender"] and row["reply_to"] in ("", row["sender"])
        origin = f"mail {row['sender']}" if is_first_source and is_identified else row["id"]
        sources.append((row["id"], origin))
    agent.db.executemany(
        "UPDATE request SET origin = CASE WHEN origin IN ('', ?2) THEN ?2 ELSE id END"
        " WHERE id = ?1",
        sources,
    )
