"""The plugin system of an agent program: manifests, commands and listings.

`peer connect` generates one plugin per program (see `plugin_folder`) and installs it with the
program's own commands. The program then loads it either in place or from a copy.
Arguments may contain the placeholder `{plugin}`, the plugin's folder.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field

from peer.extensions.engines.connect.config_documents import Json, KeyPath
from peer.extensions.engines.connect.config_files import Placeholders
from peer.extensions.engines.json_fields import get_field
from soma_protocol.records import record

PLUGIN_NAME = "peer"
MARKETPLACE_NAME = "soma"
PLUGIN_ID = f"{PLUGIN_NAME}@{MARKETPLACE_NAME}"
Arguments = tuple[str, ...]


@record
class PluginStatus:
    """An installed plugin, as its program lists it.

    Attributes:
        version: The version that the program would load.
        is_active: Whether the plugin is enabled and loads without errors.
    """

    version: str
    is_active: bool


@record(kw_only=True)
class PluginSystem:
    """The way in which one agent program installs plugins. Files are given by their default paths.

    Attributes:
        build_manifests: Returns the JSON files that declare the plugin, by relative path, given
            its metadata, its MCP server and the connection's placeholders.
        server_file: The manifest that contains the MCP server.
        steps: The arguments of each installation command, with those of the command that undoes it.
        refresh_steps: The commands that enable an installed plugin and load its current version.
        list_arguments: The command that lists the installed plugins as JSON.
        list_directory: The working directory for that command, if the answer depends on it.
        list_path: The keys that lead to the list in that command's output.
        list_identity: The fields by which the plugin's entry in that list is recognised.
        enabled_key: The field of that entry that tells whether the plugin is enabled.
        source: The file and the key in which the program records the plugin's folder.
        namesakes: The files and keys in which another plugin of the same name would appear.
        keys: The keys that the commands add, by file.
        directories: The directories that the commands create for this plugin alone.
        environment: Additional variables for the commands.
    """

    build_manifests: Callable[[Json, Json, Placeholders], Mapping[str, object]]
    server_file: str
    steps: tuple[tuple[Arguments, Arguments], ...]
    refresh_steps: tuple[Arguments, ...]
    list_arguments: Arguments
    list_directory: str = ""
    list_path: KeyPath = ()
    list_identity: Mapping[str, str]
    enabled_key: str = "enabled"
    source: tuple[str, KeyPath]
    namesakes: tuple[tuple[str, KeyPath], ...]
    keys: Mapping[str, tuple[KeyPath, ...]]
    directories: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)

    def parse_listing(self, listing: object) -> PluginStatus | None:
        """Return the plugin's status in a listing. Other JSON raises LookupError or TypeError."""
        plugins = get_field(listing, *self.list_path)
        if not isinstance(plugins, list):
            raise TypeError("expected a list of plugins")
        for plugin in plugins:
            if all(plugin[key] == value for key, value in self.list_identity.items()):
                is_active = plugin[self.enabled_key] and not plugin.get("errors")
                return PluginStatus(plugin["version"], is_active)
        return None


def build_marketplace(metadata: Json, server: Json) -> Json:
    """Return the manifests of a marketplace that consists of one plugin."""
    return {
        ".claude-plugin/plugin.json": metadata,
        ".claude-plugin/marketplace.json": {
            "name": MARKETPLACE_NAME,
            "owner": {"name": "soma-network"},
            "plugins": [{"name": PLUGIN_NAME, "source": "./"}],
        },
        ".mcp.json": {"mcpServers": {"peer": server}},
    }


ADD_MARKETPLACE = ("plugin", "marketplace", "add", "{plugin}")
REMOVE_MARKETPLACE = ("plugin", "marketplace", "remove", MARKETPLACE_NAME)
