"""The description of the settings that connect an agent program to a peer.

Texts and values may contain placeholders. `{name}` is the peer's full address, because one home can
use the same name in several clusters. `{home}` is the peer's home directory, `{agent}` is the
program's name, and `{file}` is the file that holds the entry.

The common kinds of entries are defined in `config_files` and `hook_settings`.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from peer.engines.catalog import get_program, list_programs
from peer.engines.connect.config_files import (
    ConfigEntry,
)
from peer.engines.connect.config_io import ConfigFileError, read_setting
from peer.engines.json_fields import read_object
from peer.home.findings import Findings
from peer.home.storage.paths import expand_user_path
from peer.home.version import PEER_COMMAND
from soma_protocol.records import record

IDENTITY_VARIABLES = {"PEER_AGENT": "{name}", "PEER_HOME": "{home}", "PEER_PROGRAM": "{agent}"}
# The path must not be taken for a placeholder.
_PROGRAM = PEER_COMMAND[0].replace("{", "{{").replace("}", "}}")
SERVER = {"command": _PROGRAM, "args": [*PEER_COMMAND[1:], "mcp"], "env": IDENTITY_VARIABLES}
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

    def resolve(self, file: str = "") -> str:
        """Return the absolute path of the directory, or of one of the program's files.

        Args:
            file: The file's default path. A file beside the default directory, such as
                `~/.claude.json`, moves into a relocated one.
        """
        file = file or self.default
        if base := os.environ.get(self.variable):
            relative_path = os.path.relpath(file, self.default).removeprefix(f"..{os.sep}")
            path = os.path.abspath(os.path.join(base, self.subdirectory, relative_path))
        else:
            path = expand_user_path(file)
        # The user should not end up with two files.
        if self.accepts_jsonc and path.endswith(".json") and not os.path.exists(path):
            return f"{path}c" if os.path.exists(f"{path}c") else path
        return path


@record(kw_only=True)
class Connector:
    """The settings that connect one agent program to a peer.

    Attributes:
        name: The name on the command line, which is also the name of the executable.
        title: The product name.
        directory: The configuration directory.
        servers: The file and the key under which the user defines MCP servers.
        entries: The entries to write, in order. The hook that enforces halts comes before the
            server, so that an interrupted connection never has tools without it.
        notes: Caveats to show to the user after connecting.
        hook_switch: The file, the key and the value that turn off all of the program's hooks.
        check_manual_steps: Reports further steps that only the user can take. Its second argument
            tells whether it may start the program.
        login_query: The arguments that print its login, and a pattern for "not logged in".
    """

    name: str
    title: str
    directory: ConfigDirectory
    servers: tuple[str, str]
    entries: tuple[ConfigEntry, ...]
    notes: tuple[str, ...] = ()
    hook_switch: tuple[str, tuple[str, ...], bool] | None = None
    check_manual_steps: Callable[[Connector, bool], Findings] | None = None
    login_query: tuple[tuple[str, ...], str] | None = None

    def list_other_servers(self) -> list[str]:
        """Return the names of the user's own MCP servers; none if their file is unusable."""
        file, key = self.servers
        try:
            servers = read_object(read_setting(self.directory.resolve(file), (key,)))
        except ConfigFileError:
            return []
        return [name for name in servers if name != "peer"]


def load_connector(name: str) -> Connector:
    """Return the connector of a program in the catalog."""
    program = get_program(name)
    connector: Connector = program.load(program.connector)
    return connector


def list_connectors() -> list[Connector]:
    """Return the connectors of all programs that `peer connect` supports."""
    return [load_connector(program.name) for program in list_programs() if program.connector]
