"""The step from 0.6 to 0.7.

turns      An agent's causes, which gain requests, and its calls and snapshots.
rights     Its configuration, with the keys that keep its rights as they were.
approvals  The stored approvals, whose IDs and digests have changed.
notes      The changes of behaviour.
"""

from __future__ import annotations

import json
from hashlib import sha256
from pathlib import Path

from peer.service.migration.steps.encodings import encode_json
from peer.service.migration.steps.from_0_6.approvals import convert_host_approvals
from peer.service.migration.steps.from_0_6.notes import add_notes
from peer.service.migration.steps.from_0_6.rights import keep_rights
from peer.service.migration.steps.from_0_6.turns import convert_turns
from peer.service.migration.steps.stored_peer import StoredPeer


def _convert_tables(peer: StoredPeer) -> None:
    peer.run_script(Path(__file__).with_name("tables.sql"))
    if peer.has_table("agent_run"):
        peer.db.execute("ALTER TABLE agent_run ADD COLUMN charge INTEGER NOT NULL DEFAULT 0")
    if status := peer.get_state("agent_status"):
        peer.put_state("agent_status", _convert_status(status).encode())
    for row in peer.select("SELECT name, agent FROM neighbour WHERE agent <> ''"):
        sql = "UPDATE neighbour SET agent = ? WHERE name = ?"
        peer.db.execute(sql, (_convert_status(row["agent"]), row["name"]))


def _convert_status(data: bytes | str) -> str:
    """Return an agent's status with the count of requests in place of those of causes."""
    status = json.loads(data)
    count = status.pop("failed_causes", 0) + status.pop("held_causes", 0)
    return encode_json(status | {"open_requests": count, "failed_requests": count})


def _convert_agent(agent: StoredPeer) -> None:
    if agent.is_agent:
        convert_turns(agent)
        keep_rights(agent)
        # The key of the former store of logins would keep a new login's token from being masked.
        for connection in agent.load_config()["connections"]:
            digest = sha256(f"oauth:{connection['name']}".encode()).hexdigest()[:16]
            agent.obsolete_files.append(f"key-secret-{digest}.json")
    agent.db.execute("DROP INDEX IF EXISTS call_lasting")
    agent.db.execute("ALTER TABLE call DROP COLUMN is_lasting")


PHASES = (_convert_tables, _convert_agent, convert_host_approvals, add_notes)
