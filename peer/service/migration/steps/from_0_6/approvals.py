"""Keep the user's decisions of version 0.6 in effect, and the open approvals listed.

An ID is now the first half of the former one, and most digests include a salt. An open approval
only needs its subject, by which the next tick replaces it.
"""

from __future__ import annotations

import json
from hashlib import sha256

from peer.service.migration.steps.encodings import encode_base32
from peer.service.migration.steps.from_0_6.rights import ID_CHARS
from peer.service.migration.steps.stored_peer import Json, StoredPeer

_OLD_ID_CHARS = 16
_SALT_BYTES = 16


def convert_host_approvals(host: StoredPeer) -> None:
    """Convert the approvals that a machine has asked of its user."""
    if host.is_agent:
        return
    sql = "SELECT name, every, added_at FROM routine WHERE set_by = 'agent' AND every <> ''"
    routines = {
        f"{agent.name}/{routine['name']}": (agent, [routine["every"], routine["added_at"]])
        for agent in host.agents
        for routine in agent.select(sql)
    }
    # Another machine sends its own again once it is upgraded.
    condition = f"decider = 'user' AND length(id) = {_OLD_ID_CHARS}"
    host.db.execute(f"DELETE FROM approval WHERE {condition} AND kind = 'remote'")
    for row in host.select(f"SELECT rowid, * FROM approval WHERE {condition}"):
        row["id"] = row["id"][:ID_CHARS]
        if row["kind"] == "call":
            agent, _, call_id = row["subject"].partition("/")
            row["subject"] = f"{agent}/{call_id[ID_CHARS:]}"
        elif row["kind"] == "routine" and row["subject"] in routines:
            asker, content = routines[row["subject"]]
            _add_salt(row, content, [*content, _load_salt(asker)])
        elif row["kind"] not in ("sender", "proposed_change"):
            # Of an extension's approvals, those can be derived again that cover only their text.
            _add_salt(row, None, [None, _load_salt(host)])
        host.put_row("approval", row)
    host.put_state("rules_version", host.get_state("rules_version", 0) + 1)


def _add_salt(row: Json, old_content: object, new_content: object) -> None:
    """Give an approval the ID and the digest of its new content, if it covers the old one."""
    old, new = (
        sha256(
            json.dumps([row["kind"], row["subject"], row["text"], each], sort_keys=True).encode()
        )
        for each in (old_content, new_content)
    )
    if old.hexdigest() == row["digest"]:
        row.update(id=encode_base32(new.digest())[:ID_CHARS], digest=new.hexdigest())


def _load_salt(peer: StoredPeer) -> str:
    if peer.get_state("approval_salt") is None:
        peer.put_state("approval_salt", peer.system.random_bytes(_SALT_BYTES).hex())
    return str(peer.get_state("approval_salt"))
