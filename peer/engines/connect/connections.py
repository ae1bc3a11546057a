"""Find the installed agent programs, and read which peer each is connected as.

The programs' own configuration is the only source, so a connection is also found if it was made
from another home.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator

from peer.engines.connect.config_files import (
    GeneratedFile,
    ServerEntry,
    VariablesEntry,
)
from peer.engines.connect.config_io import (
    read_config_file,
    read_setting,
)
from peer.engines.connect.connector import Connector, list_connectors, load_connector
from peer.home.storage.paths import is_same_path
from peer.platform.programs import find_program
from soma_protocol.records import record

_IDENTITY_MEMBER = re.compile(r'"(PEER_AGENT|PEER_HOME)": ?("(?:[^"\\]|\\.)*")')


@record
class Connection:
    """The peer that an agent program is connected as.

    Attributes:
        address: The peer's address.
        home: The home directory that contains the peer.
    """

    address: str
    home: str


def list_installed_agents() -> list[Connector]:
    """Return the supported agent programs whose configuration directory or executable exists."""
    return [
        agent
        for agent in list_connectors()
        if os.path.isdir(agent.directory.resolve()) or find_program(agent.name)
    ]


def find_connection(agent: Connector) -> Connection | None:
    """Return an agent program's connection, or None if it has none.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    for variables in _iterate_variables(agent):
        if isinstance(variables, dict) and isinstance(variables.get("PEER_AGENT"), str):
            return Connection(variables["PEER_AGENT"], str(variables.get("PEER_HOME", "")))
    return None


def is_connected(agent: Connector, home: str) -> bool:
    """Return whether a program is connected to a home, or raise `ConfigFileError`."""
    connection = find_connection(agent)
    return connection is not None and is_same_path(connection.home or home, home)


def export_identity(agent_name: str) -> None:
    """Put a program's identity variables into this process's environment, if it is connected.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    if connection := find_connection(load_connector(agent_name)):
        os.environ.update(
            PEER_AGENT=connection.address, PEER_HOME=connection.home, PEER_PROGRAM=agent_name
        )


def _iterate_variables(agent: Connector) -> Iterator[object]:
    """Yield each set of environment variables in which a connection can be recorded."""
    for entry in agent.entries:
        path = agent.directory.resolve(entry.file)
        if isinstance(entry, VariablesEntry):
            yield read_setting(path, entry.path)
        elif isinstance(entry, ServerEntry):
            yield read_setting(path, (*entry.path, "env"))
        elif isinstance(entry, GeneratedFile):
            members = _IDENTITY_MEMBER.findall(read_config_file(path))
            yield {name: json.loads(value) for name, value in members}
