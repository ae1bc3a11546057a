"""Convert an agent's configuration, so that it has the rights that it had (FORMAT-181).

Two of them need a key in `agent.toml`. An approval for good becomes the entry of `allow` that names
exactly its target. An agent that version 0.6 kept from its sandboxed teammates gets an
`accept_from` that does the same.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator

from peer.service.migration.steps.encodings import encode_json, hash_json, truncate
from peer.service.migration.steps.stored_peer import Json, StoredPeer

ID_CHARS = 8  # Of an approval.
_NO_SANDBOX = "no sandbox"
_TARGET_CHARS = 120
_METHODS = "GET|HEAD|OPTIONS|PROPFIND|REPORT|POST|PUT|PATCH|DELETE|PROPPATCH|MKCOL|MKCALENDAR"


def has_sandbox(config: Json) -> bool:
    """Return whether an engine takes an agent's turns in the sandbox."""
    return bool(config["engines"]) and not config["is_unconfined"]


def keep_rights(agent: StoredPeer) -> None:
    """Add the keys that keep the rights of an agent or a copy, and restate its accepted senders."""
    config = agent.load_config()
    lasting_calls = agent.select("SELECT * FROM call WHERE is_lasting ORDER BY entry_id")
    old_rights = {*_describe_old_rights(config, lasting_calls)}
    for call in lasting_calls:
        _add_rule(agent, config, call)
    _restrict_senders(agent, config, had_rights=bool(old_rights))
    agent.put_state("agent_config", encode_json(config).encode())
    for row in agent.select("SELECT rowid, id, state, details FROM approval WHERE kind = 'sender'"):
        details = json.loads(row["details"])
        rights = details["rights"]
        # Fewer rights count now, which must not revive an approval that new ones had ended.
        if row["state"] == "denied" or old_rights <= {*rights} or _NO_SANDBOX in rights:
            details["rights"] = [*dict.fromkeys([*rights, *_describe_new_rights(config)])]
            sql = "UPDATE approval SET id = ?, details = ? WHERE rowid = ?"
            agent.db.execute(sql, (row["id"][:ID_CHARS], json.dumps(details), row["rowid"]))
        else:
            agent.db.execute("DELETE FROM approval WHERE rowid = ?", [row["rowid"]])


def _format_target(call: Json) -> str:
    return f"{call['method']} {call['path']}".rstrip()


def _get_address(connection: Json) -> str:
    return str(connection["url"] or connection["mcp_url"] or " ".join(connection["mcp_command"]))


def _describe_openings(config: Json) -> Iterator[str]:
    """Yield the phrases that both versions have for the openings of a sandbox."""
    if config["reads_web"]:
        yield "the web"
    yield from (f"the host {host}" for host in config["hosts"])
    yield from (f"the port {port}" for port in config["ports"])


def _describe_old_rights(config: Json, lasting_calls: list[Json]) -> Iterator[str]:
    """Yield the phrases for the rights that made version 0.6 ask about a sandboxed sender."""
    if not has_sandbox(config):
        yield _NO_SANDBOX
        return
    for call in lasting_calls if config["connections"] else ():
        yield f"`{_format_target(call)}` on {call['connection']} unasked"
    for connection in config["connections"]:
        yield f"the connection {connection['name']} ({_get_address(connection)})"
        yield from (f"`{rule}` on {connection['name']} unasked" for rule in connection["allow"])
    yield from (f"the folder {path}" for path in config["read_folders"])
    yield from (f"the repository {path}" for path in config["repositories"])
    yield from _describe_openings(config)


def _describe_new_rights(config: Json) -> Iterator[str]:
    """Yield the phrases of version 0.7 for the rights that a decision about a sender covers."""
    for connection in config["connections"]:
        place = f"{connection['name']} ({_get_address(connection)})"
        yield f"the connection {place}"
        yield from (f"the unbounded rule `{rule}` on {place}" for rule in connection["allow"])
    for noun, key in (("folder", "read_folders"), ("repository", "repositories")):
        yield from (f"the {noun} {os.path.basename(path)} ({path})" for path in config[key])
    yield from _describe_openings(config) if has_sandbox(config) else [_NO_SANDBOX]


def _add_rule(agent: StoredPeer, config: Json, call: Json) -> None:
    """Turn an approval for good into an entry of `allow`, unless that would cover more."""
    for connection in config["connections"]:
        digest = hash_json(connection | {"description": "", "allow": []}).hex()[:32]
        if digest != call["connection_digest"]:
            continue  # It is another connection, or a change has ended the approval.
        target = _format_target(call)
        pattern = rf"({_METHODS}) /(?!.*%2f)[!-~]*" if connection["url"] else "[!-~]+"
        shown = truncate(ascii(target)[1:-1], _TARGET_CHARS)
        subject = f"your approval of every `{shown}` on {connection['name']}"
        if "*" in target or not re.fullmatch(pattern, target):
            agent.notes.append(f"{subject} has ended, because `allow` would cover more.")
            continue
        if target not in connection["allow"]:
            connection["allow"].append(target)
            tables = (agent.definition or {}).get("connections", {})
            tables.get(connection["name"], {}).setdefault("allow", []).append(target)
        agent.notes.append(
            f"{subject} is now in `allow` of its agent.toml. It still has no limit. To revoke "
            "it, see `peer approve --all`."
        )


def _restrict_senders(agent: StoredPeer, config: Json, *, had_rights: bool) -> None:
    """Let `accept_from` name the teammates that an agent has heard unasked, if it needs that."""
    listed = config["accept_from"]
    has_rule = any(connection["allow"] for connection in config["connections"])
    if "all" in listed or has_rule or config["repositories"] or not has_sandbox(config):
        return  # The key means what it did.
    machines = agent.list_own_machines()
    others = [
        name
        for name in agent.members
        if agent.find_host(name) in machines and name not in (agent.name, *listed)
    ]
    observer = agent.host if agent.is_copy and agent.host else agent
    sql = "SELECT name FROM neighbour WHERE json_extract(nullif(agent, ''), '$.is_unconfined')"
    unconfined = sorted({row["name"] for row in observer.select(sql)} & {*others})
    if listed and others and not had_rights:
        agent.notes.append(
            f"`accept_from` now restricts its senders, so {', '.join(others)} must wait for your "
            f"approval. To avoid that, remove the key, and run `peer agent add {agent.name}`."
        )
    elif had_rights and (unconfined or not listed):  # A teammate may also be added later.
        listed = [*listed, *unconfined] or [agent.name]  # An empty list would admit all.
        config["accept_from"] = listed
        if agent.definition is not None:
            agent.definition["accept_from"] = listed
        agent.notes.append(
            f"it now has `accept_from = {json.dumps(listed)}`, so your other agents, including "
            "later ones, need your approval to write to it. To end that, remove the key from its "
            "agent.toml, and run `peer agent add NAME`."
        )
