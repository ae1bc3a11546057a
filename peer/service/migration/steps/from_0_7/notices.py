"""Convert the record of the notices about stopped requests."""

from __future__ import annotations

from peer.service.migration.steps.encodings import hash_action
from peer.service.migration.steps.stored_peer import StoredPeer

_SELECT_REPORTED_CAUSES = """
    SELECT cause.kind, cause.subject, cause.state, max(entry.turn_id) AS turn_id
    FROM turn_cause AS cause JOIN journal_entry AS entry USING (journal_id)
    WHERE cause.state IN ('failed', 'held') AND entry.kind = 'notice'
        AND entry.turn_id >= coalesce(cause.turn_id, 0)
    GROUP BY cause.row_id ORDER BY cause.row_id
"""


def record_notices(agent: StoredPeer) -> None:
    """Identify each notice about a stopped request by its subject, instead of by its words.

    A second notice would wake the asker again.
    """
    for cause in agent.select(_SELECT_REPORTED_CAUSES):
        is_run = cause["kind"] == "routine"
        subject = cause["subject"].rpartition("/")[0] if is_run else cause["subject"]
        digest = hash_action("notice", [subject, cause["state"]])
        agent.add_journal_entry(cause["turn_id"], "notice", digest, "")
