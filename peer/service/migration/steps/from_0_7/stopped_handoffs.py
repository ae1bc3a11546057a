"""Turn each handoff that was told to stop into an ordinary cancelled task."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import StoredPeer

_STATEMENTS = (
    """UPDATE task SET pending_commands = (
        SELECT json_group_array(json(iif(json_extract(value, '$.action') = 'stop',
            json_set(value, '$.action', 'cancel'), value))) FROM json_each(pending_commands))
    WHERE pending_commands <> '[]'""",
    """UPDATE task_attempt SET outcome = 'cancelled' WHERE outcome IS NULL
        AND (task_row_id, attempt) IN
            (SELECT row_id, attempt FROM task WHERE reason_code = 'taking_back')""",
    """WITH RECURSIVE blocked (row_id) AS (
        SELECT row_id FROM task WHERE (state, reason_code) = ('running', 'taking_back')
        UNION SELECT task.row_id FROM blocked
            JOIN task_dependency ON dependency_row_id = blocked.row_id
            JOIN task ON task.row_id = task_row_id WHERE method <> 'aggregate')
    UPDATE task SET state = 'failed', reason = 'its dependency was cancelled', reason_code = '',
        revision = revision + 1
    WHERE row_id IN blocked AND state = 'waiting' AND coordinator = ''""",
    # A running one keeps its slot or assignee, so its worker still saves the files.
    """UPDATE task SET state = 'cancelled', reason = 'cancelled', reason_code = 'stopped',
        finished_day = NULL, revision = revision + (coordinator = '')
    WHERE reason_code = 'taking_back'""",
)


def cancel_stopped_handoffs(peer: StoredPeer) -> None:
    """Cancel these tasks, fail their dependents, and start their retention period again."""
    for sql in _STATEMENTS if peer.has_table("task") else ():
        peer.db.execute(sql)
