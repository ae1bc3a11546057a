"""The facts about agents that the layers below `peer.agents` need. That package writes them.

An *agent* is a peer with a directory and a runner. Its *host* is the user's own peer on the same
machine, whose scheduled job and service tick it and whose settings its engines use. The host's name
is in a file, so that agents can be listed without opening their databases.

Checks of trust and secrecy depend on these facts, so they read the home and no value from a caller.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from peer.home.storage import Home, state_keys
from soma_protocol import canonical

HOST_FILE = "host"  # In an agent's identity directory: the name of its host's identity directory.
NO_SANDBOX = "no sandbox"
_GRANT_NOUNS = {
    "read_folders": "folder",
    "repositories": "repository",
    "hosts": "host",
    "ports": "port",
}


def is_agent_home(home: Home) -> bool:
    """Return whether the peer with this database is an agent."""
    return home.state.has(state_keys.AGENT_CONFIG)


def _load_fields(home: Home) -> Any:
    """Return the stored fields of `peer.agents.definition.config.AgentConfig`."""
    data = home.state.get(state_keys.AGENT_CONFIG)
    if data is None:
        raise ValueError("the peer is not an agent")
    return canonical.decode(data)


def get_agent_directory(home: Home) -> str:
    """Return the directory in which an agent works. Raise `ValueError` for any other peer."""
    return str(_load_fields(home)["directory"])


def exports_insights(home: Home) -> bool:
    """Return False if the peer with this database is an agent whose new texts must stay local.

    A turn that was told that only its team reads them does not export, whatever its owner chooses.
    """
    if not is_agent_home(home):
        return True
    is_chosen = bool(_load_fields(home)["exports_insights"])
    return is_chosen and not home.state.has(state_keys.EXPORT_AWAITS_TURN)


def reads_linked_insights(home: Home) -> bool:
    """Return whether an agent gets linked clusters' insights. Raise `ValueError` for any other."""
    fields = _load_fields(home)
    return may_read_linked(
        fields["linked_insights"], fields["engines"], is_unconfined=fields["is_unconfined"]
    )


def may_read_linked(choice: bool | None, engines: Sequence[str], *, is_unconfined: bool) -> bool:
    """Return the owner's choice, or without one, whether the agent's runner is sandboxed."""
    return bool(engines) and not is_unconfined if choice is None else choice


def is_unconfined_agent(home: Home) -> bool:
    """Return whether the peer with this database is an agent that runs without a sandbox."""
    return is_agent_home(home) and list_rights(home) == [NO_SANDBOX]


def list_rights(home: Home) -> list[str]:
    """Return an agent's `describe_rights`, or raise `ValueError`."""
    return describe_rights(_load_fields(home))


def describe_rights(fields: Mapping[str, Any]) -> list[str]:
    """Return a noun phrase for each right in a configuration that a default agent lacks."""
    if fields["is_unconfined"] or not fields["engines"]:
        return [NO_SANDBOX]
    rights = ["the web"] if fields["reads_web"] else []
    for connection in fields["connections"]:
        address = connection["url"] or connection["mcp_url"] or " ".join(connection["mcp_command"])
        rights.append(f"the connection {connection['name']} ({address})")
        rights += [
            f"`{pattern}` on {connection['name']} unasked" for pattern in connection["allow"]
        ]
    for name, noun in _GRANT_NOUNS.items():
        rights += [f"the {noun} {value}" for value in fields[name]]
    return rights


def list_accepted_senders(home: Home) -> list[str]:
    """Return an agent's `accept_from`. Raise `ValueError` for any other peer."""
    return list(_load_fields(home)["accept_from"])


def list_waiting_senders(home: Home) -> set[str]:
    """Return the full addresses of the authors and askers of an agent's unhandled messages."""
    rows = home.db.read(
        "SELECT author, CASE item.kind WHEN 'question'"
        " THEN json_extract(CAST(data AS TEXT), '$.body.asker') END"
        " FROM turn_cause JOIN item ON item.id = subject"
        " WHERE turn_cause.state NOT IN ('handled', 'dropped') AND turn_cause.kind <> 'linked'"
    )
    return {address for row in rows for address in row if isinstance(address, str)}


def is_handover_due(home: Home) -> bool:
    """Return whether an agent was asked to stop for a move, and has not sent its final copy."""
    return home.state.has(state_keys.HANDOVER_TO) and not home.state.has(state_keys.IS_HANDED_OVER)


def limit_to_handled(home: Home, stream_row_id: int, seq: int) -> int:
    """Lower a stream's position to before its first page with a message that awaits a turn."""
    if not is_agent_home(home):
        return seq
    first_seq = home.db.read_int(
        "SELECT min(seq) FROM (SELECT seq FROM turn_cause CROSS JOIN item ON item.id = subject"
        " WHERE turn_cause.state NOT IN ('handled', 'dropped') AND turn_cause.state <> 'passive'"
        " AND stream_row_id = ?1"
        " UNION ALL SELECT seq FROM item WHERE row_id > ?2 AND stream_row_id = ?1)",
        stream_row_id,
        home.state.get(state_keys.TURN_ITEM_CURSOR),
    )
    return min(seq, first_seq - 1) if first_seq else seq


def find_host_folder(folder: str | None) -> str | None:
    """Return the identity directory of an agent's host, or None for any other peer's directory."""
    if folder is not None:
        with suppress(OSError), open(os.path.join(folder, HOST_FILE), encoding="utf-8") as file:
            return os.path.join(os.path.dirname(folder), file.read())
    return None


def list_agent_folders(host_folder: str | None) -> list[str]:
    """Return the identity directories of the agents that a peer hosts, sorted by name."""
    if not host_folder:
        return []
    parent = os.path.dirname(host_folder)
    folders = (os.path.join(parent, name) for name in sorted(os.listdir(parent)))
    # An agent whose addition or removal was interrupted has no identity.
    return [
        folder
        for folder in folders
        if find_host_folder(folder) == host_folder
        and os.path.exists(os.path.join(folder, "identity.json"))
    ]
