"""Find the installed agent programs, and read which peer each is connected as.

The programs' own configuration is the only source, so a connection is also found if it was made
from another home.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import (
    VariablesEntry,
    is_our_server,
    read_config_file,
    read_setting,
)
from peer.extensions.engines.connect.connector import Connector, list_connectors, load_connector
from peer.extensions.engines.connect.hook_settings import iterate_hook_commands
from peer.kernel.platform.programs import find_program
from soma_protocol.records import record

_PLUGIN_FOLDER = re.compile(r"[/\\]plugins[/\\]+[a-z]+-[0-9a-f]{8}\b")
_COMMAND_MEMBER = re.compile(r'"command": ?(?=\[)')
_IDENTITY_MEMBER = re.compile(r'"(PEER_AGENT|PEER_HOME)": ?("(?:[^"\\]|\\.)*")')


@record
class Connection:
    """The peer that an agent program is connected as.

    Attributes:
        address: The peer's address. Early versions wrote only its name.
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


def export_identity(agent_name: str) -> None:
    """Put a program's identity variables into this process's environment, if it is connected.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    if connection := find_connection(load_connector(agent_name)):
        os.environ.update(
            PEER_AGENT=connection.address, PEER_HOME=connection.home, PEER_PROGRAM=agent_name
        )


def find_plugin_folder(agent: Connector) -> str | None:
    """Return the folder from which `peer connect` installed a program's plugin, or None."""
    if agent.plugins is None:
        return None
    file, key_path = agent.plugins.source
    source = read_setting(agent.directory.resolve(file), key_path)
    return source if isinstance(source, str) and _PLUGIN_FOLDER.search(source) else None


def is_name_taken(agent: Connector) -> bool:
    """Return whether the user has a plugin, marketplace or MCP server with the name of ours."""
    server = read_setting(agent.directory.resolve(agent.server.file), agent.server.path)
    namesakes = agent.plugins.namesakes if agent.plugins else ()
    values = [read_setting(agent.directory.resolve(file), key_path) for file, key_path in namesakes]
    return bool(server and not is_our_server(server)) or any(
        value is not None and not _PLUGIN_FOLDER.search(str(value)) for value in values
    )


def find_standalone_server(agent: Connector) -> Json | None:
    """Return the MCP server that `peer connect` wrote into a program's own files, or None."""
    server: Json = read_setting(agent.directory.resolve(agent.server.file), agent.server.path)
    return server if is_our_server(server) else None


def list_installed_launchers(agent: Connector) -> set[tuple[str, ...]]:
    """Return the commands with which a program's server, hooks and plugin start `peer`.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    server = find_standalone_server(agent)
    hook_files = {agent.directory.resolve(hook.file) for hook in agent.hooks}
    if agent.plugins is not None and (folder := find_plugin_folder(agent)):
        manifest = os.path.join(folder, agent.plugins.server_file)
        server = read_setting(manifest, ("mcpServers", "peer"))
        hook_files = {os.path.join(folder, "hooks", "hooks.json")}
    commands = [
        command
        for file in hook_files
        for command in iterate_hook_commands(read_setting(file, ("hooks",)))
    ]
    match server:
        case {"command": str(program), "args": list(arguments)}:
            commands.append((program, *map(str, arguments)))
        case {"command": list(words)}:
            commands.append(tuple(map(str, words)))
    script = read_config_file(agent.directory.resolve(agent.script.file)) if agent.script else ""
    if member := _COMMAND_MEMBER.search(script):
        with suppress(ValueError):
            commands.append(tuple(json.JSONDecoder().raw_decode(script, member.end())[0]))
    return {command[: command.index("peer") + 1] for command in commands if "peer" in command}


def _iterate_variables(agent: Connector) -> Iterator[object]:
    """Yield each set of environment variables in which a connection can be recorded."""
    for entry in agent.settings:
        if isinstance(entry, VariablesEntry):
            yield read_setting(agent.directory.resolve(entry.file), entry.path)
    if agent.plugins is not None and (folder := find_plugin_folder(agent)):
        manifest = os.path.join(folder, agent.plugins.server_file)
        yield read_setting(manifest, ("mcpServers", "peer", "env"))
    if agent.script is not None:
        script = read_config_file(agent.directory.resolve(agent.script.file))
        yield {name: json.loads(value) for name, value in _IDENTITY_MEMBER.findall(script)}
    for key in ("env", "environment"):
        path = agent.directory.resolve(agent.server.file)
        yield read_setting(path, (*agent.server.path, key))
