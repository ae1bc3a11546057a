"""The request to define an agent, and the field of `AgentConfig` that each key of its file sets."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, NamedTuple

from peer.agents.definition.config import AgentConfig
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from soma_protocol.records import field_names

RUNNER_KEYS = ("engine", "run", "python")  # Each excludes the others.
TABLE_KEYS = ("routines", "connections")
_RENAMED_FIELDS = {
    "engines": "engine",
    "command": "run",
    "function": "python",
    "budget_micro_usd": "budget",
    "timeout_ms": "timeout",
    "read_folders": "read",
    "write_folders": "write",
    "reads_web": "web",
    "repositories": "repos",
    "is_unconfined": "sandbox",
    "exports_insights": "export",
    "linked_insights": "read_linked",
}
# The field of each top-level key. The parameter of the key's option has the name of the key.
KEY_FIELDS: Mapping[str, str] = {
    _RENAMED_FIELDS.get(field, field): field
    for field in field_names(AgentConfig)
    if field not in ("directory", "confirmed_runner")
}


class AgentRequest(NamedTuple):
    """One use of `peer agent add`.

    Attributes:
        host: The peer that hosts the agent.
        name: The agent's name.
        directory: Its directory, as an absolute path without links. It need not exist.
        previous: Its configuration so far, or None if it is new.
        options: The values of the options that were given, by the names of their keys.
    """

    host: LocalPeer
    name: str
    directory: str
    previous: AgentConfig | None
    options: Mapping[str, Any]

    def changes(self, config: AgentConfig, key: str) -> bool:
        """Return whether a key is given as an option, or its field gets a new value."""
        if key in self.options or self.previous is None:
            return True
        return bool(getattr(self.previous, KEY_FIELDS[key]) != getattr(config, KEY_FIELDS[key]))


def split_function(reference: str) -> tuple[str, str]:
    """Return the file and the name in `FILE:FUNCTION`, or raise `UsageError`."""
    file, _, name = reference.rpartition(":")
    if not file or not name.isidentifier():
        raise UsageError(f"{reference[:80]!r} is invalid", "use the form agent.py:turn")
    return os.path.expanduser(file), name
