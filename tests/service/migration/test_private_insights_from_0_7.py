"""The phase of the step from 0.7 that marks the agents with private input."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from peer.home.storage import state_keys
from peer.service.migration.steps.from_0_7.private_insights import mark_private_input
from peer.service.migration.steps.stored_peer import StoredPeer, System

# The columns of 0.7 that the phase reads.
RECORDS = """
CREATE TABLE key_value (name PRIMARY KEY, value);
CREATE TABLE item (is_local, kind, data);
INSERT INTO key_value VALUES ('agent_config', '{}');
"""


@pytest.mark.parametrize(
    ("data", "is_private"), [(b'{"private_data":"ab"}', True), (b'{"text":"private_data"}', False)]
)
def test_agent_that_wrote_with_private_data_is_marked_and_reported(
    tmp_path: Path, data: bytes, is_private: bool
) -> None:
    """READER-6."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        db.executescript(RECORDS)
        db.execute("INSERT INTO item VALUES (1, 'insight', ?)", [data])
        agent = StoredPeer(db, tmp_path, "clerk", "lab", System(0, bytes, list))
        mark_private_input(agent)
        assert bool(agent.get_state(state_keys.HAS_PRIVATE_INPUT.name)) == is_private
    assert len(agent.notes) == is_private
