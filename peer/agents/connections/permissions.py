"""Decide whether the owner has permitted a changing call in advance (CALL-2)."""

from __future__ import annotations

import re
from hashlib import sha256

from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Connection, dump_fields, load_agent_config
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical


def find_connection(agent: LocalPeer, name: str) -> Connection | None:
    """Return the connection that has a name now, or None."""
    connections = load_agent_config(agent.home).connections
    return next((connection for connection in connections if connection.name == name), None)


def hash_connection(connection: Connection) -> str:
    """Return the digest of the settings that decide where a call goes, and as whom."""
    fields = dump_fields(connection) | {"description": "", "allow": ()}
    del fields["idempotent"]  # Approvals store digests from before this key existed.
    return sha256(canonical.encode(fields)).hexdigest()[:32]


def is_connection_unchanged(agent: LocalPeer, call: StoredCall) -> bool:
    """Return whether a call's connection is still the one for which it was made."""
    connection = find_connection(agent, call.connection)
    return connection is not None and hash_connection(connection) == call.connection_digest


def format_target(call: Call) -> str:
    """Return `METHOD PATH`, or the name of the tool."""
    return f"{call.method} {call.path}".rstrip()


def matches_pattern(pattern: str, call: Call) -> bool:
    """Return whether an entry of `allow` covers a call.

    A final `*` matches the rest, including a query. Any other stays within one segment of the path,
    or `POST /orders/*/notes` would cover `POST /orders/7/refund?next=/notes`.
    """
    expression = "[^/?]*".join(map(re.escape, pattern.removesuffix("*").split("*")))
    rest = ".*" if pattern.endswith("*") else ""
    return re.fullmatch(expression + rest, format_target(call)) is not None


def list_lasting_approvals(agent: LocalPeer) -> list[StoredCall]:
    """Return the calls that the owner has approved for good, unless their connection changed."""
    calls = agent.home[CallStore].list_lasting()
    return [call for call in calls if is_connection_unchanged(agent, call)]


def list_allowed_targets(agent: LocalPeer, connection: Connection) -> list[str]:
    """Return a connection's patterns, followed by the targets that are approved for good."""
    calls = [call for call in list_lasting_approvals(agent) if call.connection == connection.name]
    return [*connection.allow, *(format_target(call.call) for call in calls)]


def is_permitted(agent: LocalPeer, connection: Connection, call: Call) -> bool:
    """Return whether a pattern or an approval for good covers a call."""
    return any(matches_pattern(pattern, call) for pattern in connection.allow) or any(
        approved.call._replace(data=call.data) == call for approved in list_lasting_approvals(agent)
    )
