"""The step from 0.5 to 0.6.

agents         An agent's configuration, schedule and tasks.
turns          Its turns and causes, which gain journals and routines.
notifications  The record of the notifications that each target has received.
"""

from __future__ import annotations

import json
import zlib
from hashlib import blake2b
from pathlib import Path

from peer.service.migration.steps.encodings import encode_base32, encode_json
from peer.service.migration.steps.from_0_5.agents import convert_agent, convert_tasks
from peer.service.migration.steps.from_0_5.notifications import convert_notifications
from peer.service.migration.steps.stored_peer import Json, StoredPeer

_PROOF_DIGEST_BYTES = 20


def _convert_tables(peer: StoredPeer) -> None:
    peer.run_script(Path(__file__).with_name("tables.sql"))
    if peer.has_table("lesson"):
        peer.db.execute("ALTER TABLE lesson RENAME COLUMN needs_merge TO is_held")
        if peer.has_rows("lesson WHERE is_held OR worker <> ''"):
            peer.notes.append("Lessons of pool workers need `peer approve`, unless published.")


def _split_roster_chains(peer: StoredPeer) -> None:
    """Store each proof of a remote cluster's roster once, under its digest."""
    for cluster, chain in peer.list_states("remote_roster:").items():
        digests, proofs = [], json.loads(chain)["clusters"]
        for proof in proofs:
            data = encode_json(proof).encode()
            digest = blake2b(data, digest_size=32).digest()[:_PROOF_DIGEST_BYTES]
            digests.append(encode_base32(digest))
            peer.put_state(f"roster_proof:{digests[-1]}", zlib.compress(data))
        peer.put_state(f"remote_roster:{cluster}", " ".join(digests))
        if cluster.endswith(f".{peer.cluster}") and proofs:
            peer.put_state(f"remote_member_count:{cluster}", _count_members(proofs[0]))


def _count_members(proof: Json) -> int:
    """Return the number of active members in the newest roster of a cluster's proof."""
    documents = sorted(proof["documents"], key=lambda each: each["signed"].get("version", 0))
    rosters = [each["signed"] for each in documents if each["signed"]["type"] == "soma/roster/1"]
    members = rosters[-1]["members"] if rosters else []
    return sum(any(key["state"] == "active" for key in member["keys"]) for member in members)


def _record_holders(peer: StoredPeer) -> None:
    """Record the key and the machine of each agent for which pages were written."""
    for row in peer.select("SELECT DISTINCT audience FROM outgoing_page"):
        name = row["audience"].removesuffix(f"@{peer.cluster}")
        if host := peer.find_host(name):
            peer.put_state(f"agent_holder:{row['audience']}", f"{peer.find_key(name)} {host}")


PHASES = (
    _convert_tables,
    _split_roster_chains,
    _record_holders,
    convert_agent,
    convert_tasks,
    convert_notifications,
)
