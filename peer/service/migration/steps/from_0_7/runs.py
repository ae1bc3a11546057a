"""Move the usage of turns and tasks into one table of runs."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import StoredPeer

_TASK_COLUMNS = """row_id, task_row_id, attempt, engine, model, session_id, started_at, ended_at,
    tokens, micro_usd, charge, reason, state, requested_model, is_own, is_pool_run, is_free,
    project, labels, submitter, is_private"""
# The types, constraints and indexes follow from the current schema.
_CREATE_RUN = """
    CREATE TABLE run (row_id INTEGER PRIMARY KEY, turn_id DEFAULT 0, task_row_id DEFAULT 0,
        attempt DEFAULT 0, engine, model, requested_model, session_id, state DEFAULT 'idle',
        reason DEFAULT '', started_at, ended_at, tokens, micro_usd, charge, is_free,
        is_own DEFAULT 1, is_pool_run DEFAULT 0, request_id DEFAULT '', agent DEFAULT '',
        goal DEFAULT '', project DEFAULT '', labels DEFAULT '', submitter DEFAULT '',
        is_private DEFAULT 1)
"""
_BOOK_TASKS = """
    UPDATE run SET agent = coalesce(json_extract(task.origin, '$.turn_agent'), '')
    FROM task WHERE task.row_id = run.task_row_id
"""
_MOVE_TURNS = """
    INSERT INTO run (turn_id, engine, model, started_at, ended_at, tokens, micro_usd, charge,
        is_free, request_id, agent, goal)
    SELECT turn.id, substr(engine, 1, instr(engine || ' ', ' ') - 1),
        substr(engine, instr(engine || ' ', ' ') + 1), started_at, ended_at, tokens, micro_usd,
        charge, NOT (micro_usd OR charge), request_id, ?, coalesce(request.goal, '')
    FROM turn LEFT JOIN request ON request.id = turn.request_id
    WHERE tokens OR micro_usd OR charge ORDER BY turn.id
"""


def merge_runs(peer: StoredPeer) -> None:
    """Keep each run of a task, and make one run of each turn that has any usage."""
    peer.db.execute(_CREATE_RUN)
    if peer.has_table("agent_run"):
        peer.db.execute(f"INSERT INTO run ({_TASK_COLUMNS}) SELECT {_TASK_COLUMNS} FROM agent_run")
        peer.db.execute("DROP TABLE agent_run")
        peer.db.execute(_BOOK_TASKS)
    peer.db.execute(_MOVE_TURNS, [peer.name])
    for column in ("tokens", "micro_usd", "charge"):
        peer.db.execute(f"ALTER TABLE turn DROP COLUMN {column}")
