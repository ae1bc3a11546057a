"""The description of the settings that connect an agent program to a peer.

A program gets the MCP server, the hooks and the skill either in a plugin or, if it cannot install
one, in its configuration files. Settings that a plugin cannot carry always go into those files.

Texts and values may contain placeholders. `{name}` is the peer's full address, because one home can
use the same name in several clusters. `{home}` is the peer's home directory, `{agent}` is the
program's name, and `{command}` and `{arguments}` start the MCP server.

The common kinds of entries are defined in `config_files` and `hook_settings`.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from peer.extensions.engines.catalog import get_program, list_programs
from peer.extensions.engines.connect.config_documents import ConfigFileError, KeyPath, parse_config
from peer.extensions.engines.connect.config_files import (
    ConfigEntry,
    GeneratedFile,
    ServerEntry,
    SkillFile,
    is_our_server,
)
from peer.extensions.engines.connect.hook_settings import HookEntry
from peer.extensions.engines.connect.plugin_systems import (
    PluginSystem,
)
from peer.extensions.engines.json_editor import Dialect
from peer.extensions.engines.json_fields import read_object
from peer.kernel.storage.paths import expand_user_path
from peer.service.findings import Findings
from soma_protocol.records import record

IDENTITY_VARIABLES = {"PEER_AGENT": "{name}", "PEER_HOME": "{home}", "PEER_PROGRAM": "{agent}"}
SERVER = {"command": "{command}", "args": "{arguments}", "env": IDENTITY_VARIABLES}
HOME_EXPOSURE = "the peer's home is denied to agents, but an indirect command can read it"


@record
class ConfigDirectory:
    """The configuration directory of an agent program.

    Attributes:
        default: The directory's path as the program's documentation gives it, such as `~/.codex`.
        variable: The environment variable that relocates it, if there is one.
        subdirectory: The directory's path relative to the value of that variable.
        accepts_jsonc: Whether the program reads `NAME.jsonc` as well as `NAME.json`.
    """

    default: str
    variable: str = ""
    subdirectory: str = ""
    accepts_jsonc: bool = False

    def read_variables(self) -> dict[str, str]:
        """Return the relocating variable with an absolute path as its value, if it is set."""
        value = os.environ.get(self.variable)
        return {self.variable: os.path.abspath(value)} if value else {}

    def resolve(self, file: str = "", environment: Mapping[str, str] | None = None) -> str:
        """Return the absolute path of the directory, or of one of the program's files.

        Args:
            file: The file's default path. A file beside the default directory, such as
                `~/.claude.json`, moves into a relocated one.
            environment: The variables to use instead of this process's.
        """
        file = file or self.default
        if base := (os.environ if environment is None else environment).get(self.variable):
            relative_path = os.path.relpath(file, self.default).removeprefix(f"..{os.sep}")
            path = os.path.abspath(os.path.join(base, self.subdirectory, relative_path))
        else:
            path = expand_user_path(file)
        # The user should not end up with two files.
        if self.accepts_jsonc and path.endswith(".json") and not os.path.exists(path):
            return f"{path}c" if os.path.exists(f"{path}c") else path
        return path

    def hash_path(self) -> str:
        """Return eight hexadecimal digits that identify the directory's current location."""
        return hashlib.sha256(os.fsencode(self.resolve())).hexdigest()[:8]


@record(kw_only=True)
class Connector:
    """The settings that connect one agent program to a peer.

    Attributes:
        name: The name on the command line, which is also the name of the executable.
        title: The product name.
        directory: The configuration directory.
        dialect: The JSON dialect of its configuration files.
        server: The MCP server.
        hooks: The hooks.
        skill: The instructions for the model.
        plugins: The program's plugin system, if it has one.
        script: A plugin that consists of one file, which the program loads without a command. It
            must contain the identity variables as JSON members. It is also written if the program
            is not on PATH, but then the server and the skill do not depend on it.
        settings: The further entries that are needed with and without the plugin.
        plugin_settings: The entries that are needed only with the plugin.
        standalone_settings: The entries that are needed only without the plugin.
        notes: Caveats to show to the user after connecting.
        hook_switch: The file, the key and the value that turn off all of the program's hooks.
        check_manual_steps: Reports further steps that only the user can take. Its second argument
            tells whether it may start the program.
        login_query: The arguments that print its login, and a pattern for "not logged in".
        check_health: Makes further checks for `peer doctor`.
    """

    name: str
    title: str
    directory: ConfigDirectory
    dialect: Dialect = "json"
    server: ServerEntry
    hooks: tuple[HookEntry, ...] = ()
    skill: SkillFile
    plugins: PluginSystem | None = None
    script: GeneratedFile | None = None
    settings: tuple[ConfigEntry, ...] = ()
    plugin_settings: tuple[ConfigEntry, ...] = ()
    standalone_settings: tuple[ConfigEntry, ...] = ()
    notes: tuple[str, ...] = ()
    hook_switch: tuple[str, KeyPath, bool] | None = None
    check_manual_steps: Callable[[Connector, bool], Findings] | None = None
    login_query: tuple[tuple[str, ...], str] | None = None
    check_health: Callable[[Connector], Findings] | None = None

    def get_installation_id(self) -> str:
        """Return the name under which a home keeps this program's plugin and original files.

        One home can serve several configuration directories of a program, each as another peer.
        """
        return f"{self.name}-{self.directory.hash_path()}"

    def read_other_servers(
        self, environment: Mapping[str, str], project: str = ""
    ) -> dict[str, Any]:
        """Return the entries of the user's own MCP servers by name; none if the file is unusable.

        Args:
            environment: The variables that select the configuration directory.
            project: A repository whose entries under `projects` take precedence, or "".
        """
        path = self.directory.resolve(self.server.file, environment)
        try:
            config = parse_config(Path(path).read_text(encoding="utf-8-sig"), path)
        except (OSError, UnicodeError, ConfigFileError):
            return {}
        section, own_name = self.server.path
        servers: dict[str, Any] = {}
        for keys in ((section,), ("projects", project.replace(os.sep, "/"), section)):
            servers |= read_object(config, *keys)
        # This program's own server would let a task act as the user's session.
        return {
            name: entry
            for name, entry in servers.items()
            if name != own_name and not is_our_server(entry)
        }

    def list_entries(self, *, with_plugin: bool) -> tuple[ConfigEntry, ...]:
        """Return the entries for the program's configuration files, in the order of application."""
        common = (*self.settings, self.script) if self.script else self.settings
        if with_plugin:
            return (*common, *self.plugin_settings)
        return (*common, self.server, *self.standalone_settings, *self.hooks, self.skill)


def load_connector(name: str) -> Connector:
    """Return the connector of a program in the catalog."""
    program = get_program(name)
    connector: Connector = program.load(program.connector)
    return connector


def list_connectors() -> list[Connector]:
    """Return the connectors of all programs that `peer connect` supports."""
    return [load_connector(program.name) for program in list_programs() if program.connector]
