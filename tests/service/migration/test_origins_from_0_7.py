"""The phase of the step from 0.7 that gives requests their origins."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from peer.service.migration.steps.from_0_7.origins import add_origins
from peer.service.migration.steps.stored_peer import StoredPeer, System

# The columns of 0.7 that the phase reads.
RECORDS = """
CREATE TABLE request (id, routine, parent_id);
CREATE TABLE turn_cause (subject, request_id, state);
CREATE TABLE routine_run (subject, routine, "trigger");
CREATE TABLE routine (request_id, next_at);
CREATE TABLE turn (id);
CREATE TABLE email (request_id, state, sender, reply_to, run);
INSERT INTO request VALUES ('owner', '', ''), ('slot', 'daily', ''), ('file', 'scans', ''),
    ('ann', 'in', ''), ('two', 'in', ''), ('form', 'in', ''), ('forged', 'in', ''),
    ('answered', '', ''), ('child', '', 'p'), ('reminded', '', 'p'), ('done', '', 'p');
INSERT INTO turn_cause VALUES ('daily/1', 'slot', 'waiting'), ('scans/1', 'file', 'waiting'),
    ('child', 'child', 'pending'), ('done', 'done', 'handled');
INSERT INTO routine_run VALUES ('daily/1', 'daily', 'slot'), ('scans/1', 'scans', 'watch');
INSERT INTO routine VALUES ('reminded', 5);
INSERT INTO email VALUES ('ann', 'received', 'ann', '', 'in/1'),
    ('ann', 'received', 'ann', 'ann', 'in/2'), ('two', 'received', 'ann', '', 'in/3'),
    ('two', 'received', 'bob', '', 'in/4'), ('form', 'received', 'form', 'ann', 'in/5'),
    ('forged', 'received', '', 'ann', 'in/6'), ('answered', 'received', 'ann', '', 'in/7'),
    ('owner', 'sent', 'shop', '', '');
"""


def test_requests_get_the_origins_of_their_stored_sources(tmp_path: Path) -> None:
    """ORIGIN-1, FORMAT-280."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        db.executescript(RECORDS)
        add_origins(StoredPeer(db, tmp_path, "host", "lab", System(0, bytes, list)))
        origins = dict(map(tuple, db.execute("SELECT id, origin FROM request")))
    alone = {name: name for name in ("two", "form", "forged", "answered", "child", "reminded")}
    shared = {"file": "routine scans", "ann": "mail ann"}
    assert origins == alone | shared | dict.fromkeys(("owner", "slot", "done"), "")
