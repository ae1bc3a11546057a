"""The phase of the step from 0.7 that cancels the handoffs which were told to stop."""

import json
import sqlite3
from contextlib import closing

from peer.service.migration.steps.from_0_7.stopped_handoffs import cancel_stopped_handoffs
from peer.service.migration.steps.stored_peer import StoredPeer, System

# The columns of 0.7 that the phase uses.
RECORDS = """
CREATE TABLE task (row_id, state, reason_code, slot, finished_day, pending_commands DEFAULT '[]',
    method DEFAULT 'agent', coordinator DEFAULT '', reason, revision DEFAULT 0);
CREATE TABLE task_attempt (task_row_id, attempt, outcome);
CREATE TABLE task_dependency (dependency_row_id, task_row_id);
ALTER TABLE task ADD attempt DEFAULT 1;
INSERT INTO task (row_id, state, reason_code, slot, finished_day) VALUES
    (1, 'running', 'taking_back', 0, NULL), (2, 'cancelled', 'taking_back', NULL, 3),
    (3, 'waiting', '', NULL, NULL), (4, 'running', '', NULL, NULL);
UPDATE task SET pending_commands = '[{"action":"tell","text":"stop"},{"action":"stop"}]'
    WHERE row_id = 4;
INSERT INTO task_attempt VALUES (1, 1, NULL), (4, 1, NULL);
INSERT INTO task_dependency VALUES (1, 3);
"""


def test_stopped_handoffs_become_cancelled_tasks_that_keep_their_worker(tmp_path):
    """TEAM-90."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(RECORDS)
        cancel_stopped_handoffs(StoredPeer(db, tmp_path, "host", "lab", System(0, bytes, list)))
        tasks = db.execute("SELECT state, reason_code, slot, finished_day FROM task").fetchall()
        outcomes = db.execute("SELECT outcome FROM task_attempt").fetchall()
        [commands] = db.execute("SELECT pending_commands FROM task WHERE row_id = 4").fetchone()
    assert tasks == [
        ("cancelled", "stopped", 0, None),
        ("cancelled", "stopped", None, None),
        ("failed", "", None, None),
        ("running", "", None, None),
    ]
    assert outcomes == [("cancelled",), (None,)]
    assert json.loads(commands) == [{"action": "tell", "text": "stop"}, {"action": "cancel"}]
