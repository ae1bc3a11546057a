"""The phase of the step from 0.7 that gives assignments their lists of dependencies."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from pathlib import Path

from peer.bus.mail.assignments import Dependency
from peer.service.migration.steps.from_0_7.dependencies import list_dependencies
from peer.service.migration.steps.stored_peer import StoredPeer, System

# The columns of 0.7 that the phase reads.
RECORDS = """
CREATE TABLE assignment (id, requester, state, after, after_peer, after_state, watched);
INSERT INTO assignment VALUES ('plain', 'kay', 'assigned', '', '', '', 'ann 1'),
    ('blocked', 'kay', 'blocked', 'a', 'ann', '', 'ann 1'),
    ('queued', 'kay', 'queued', 'b', 'kay', 'done', ''),
    ('failed', 'kay', 'failed', 'c', 'ann', 'failed', ''),
    ('listed', 'ben', 'offered', 'd', '', '', '');
"""


def test_question_that_nobody_has_waits_for_the_answer(tmp_path: Path) -> None:
    """ASSIGN-5, FORMAT-295."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        db.executescript(RECORDS)
        list_dependencies(StoredPeer(db, tmp_path, "host", "lab", System(0, bytes, list)))
        rows = db.execute("SELECT * FROM assignment").fetchall()
    assert [
        (state, [Dependency(**fields) for fields in json.loads(after)], watched)
        for _, _, state, after, watched in rows
    ] == [
        ("assigned", [], "ann 1"),
        ("blocked", [Dependency("a", "ann")], ""),
        ("blocked", [Dependency("b")], ""),
        ("failed", [Dependency("c", "ann")], ""),
        ("offered", [Dependency("d")], ""),
    ]
