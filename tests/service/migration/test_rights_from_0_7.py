"""The phases of the step from 0.7 that concern an agent's rights."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.agents.definition.config import (
    AgentConfig,
    Condition,
    Connection,
    Rule,
    dump_agent_config,
)
from peer.service.migration.steps.from_0_7.mail_rules import report_mail_rules
from peer.service.migration.steps.stored_peer import StoredPeer, System


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[StoredPeer]:
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        db.execute("CREATE TABLE key_value (name PRIMARY KEY, value)")
        yield StoredPeer(db, tmp_path, "host", "lab", System(0, bytes, list))


def test_upgrade_names_each_rule_that_has_relied_on_the_field_to(agent: StoredPeer) -> None:
    """FORMAT-181."""
    any_address, own_domain = Condition(name="to"), Condition(name="to", match=("*@example.org",))
    rules = (
        "reply",
        Rule(call="reply", fields=(Condition(name="text"),)),
        Rule(call="reply", fields=(any_address,)),
        Rule(call="send", fields=(any_address,)),
        Rule(call="*", fields=(own_domain,)),
    )
    mailbox = Connection(name="mail", imap="imaps://i", smtp="smtps://s", allow=rules)
    config = AgentConfig(directory="/host", connections=(mailbox,))
    agent.put_state("agent_config", json.dumps(dump_agent_config(config)).encode())
    report_mail_rules(agent)
    assert [note[:6] for note in agent.urgent_notes] == ["rule 3", "rule 5"]
    assert [note[:6] for note in agent.notes] == ["rule 5"]
