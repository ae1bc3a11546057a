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
_SELECT_AWAITED_TASKS = """
    SELECT subject, request_id, goal FROM turn_cause JOIN request ON request.id = request_id
    WHERE kind = 'task'
"""
_TREE = """
    WITH RECURSIVE tree (row_id, id) AS (SELECT row_id, id FROM task WHERE id = :subject
        UNION SELECT task.row_id, task.id FROM task JOIN tree ON task.cause = tree.id)
"""
_BOOK_TO_REQUEST = (
    """UPDATE task SET origin = json_set(origin, '$.request', :request_id, '$.goal', :goal)
        WHERE id = :subject""",
    f"""{_TREE} UPDATE run SET request_id = :request_id, goal = :goal
        WHERE task_row_id IN (SELECT row_id FROM tree)""",
)
_MOVE_TURNS = """
    INSERT INTO run (turn_id, engine, model, started_at, ended_at, tokens, micro_usd, charge,
        is_free, request_id, agent, goal, is_private)
    SELECT turn.id, substr(engine, 1, instr(engine || ' ', ' ') - 1),
        substr(engine, instr(engine || ' ', ' ') + 1), started_at, ended_at, tokens, micro_usd,
        charge, NOT (micro_usd OR charge), request_id, ?, coalesce(request.goal, ''),
        coalesce(request.goal, '') <> ''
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
        tasks = [row for agent in peer.agents for row in agent.select(_SELECT_AWAITED_TASKS)]
        for sql in _BOOK_TO_REQUEST:
            peer.db.executemany(sql, tasks)
    peer.db.execute(_MOVE_TURNS, [peer.name])
    peer.db.execute("ALTER TABLE request ADD COLUMN project TEXT NOT NULL DEFAULT ''")
    for column in ("tokens", "micro_usd", "charge"):
        peer.db.execute(f"ALTER TABLE turn DROP COLUMN {column}")
