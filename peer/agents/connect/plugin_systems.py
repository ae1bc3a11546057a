"""The plugin systems of Claude Code, Codex and Gemini CLI: manifests, commands and listings.

`peer connect` generates one plugin per program (see `plugin_folder`) and installs it with the
program's own commands. Claude Code and Gemini CLI then load it in place, and Codex loads a copy.
Arguments may contain the placeholder `{plugin}`, the plugin's folder.

Observed with Claude Code 2.1.358, Codex 0.177.3 and Gemini CLI 0.72.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field
from typing import Any

from peer.agents.connect.config_documents import Json, KeyPath
from peer.agents.connect.config_files import Placeholders
from peer.agents.connect.hook_settings import build_hook_command
from peer.agents.connect.permissions import PRE_APPROVED_TOOLS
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
        parse_listing: Returns the plugin's entry in that list, or None. Raises `LookupError` or
            `TypeError` if the JSON is not such a list.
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
    parse_listing: Callable[[Any], PluginStatus | None]
    source: tuple[str, KeyPath]
    namesakes: tuple[tuple[str, KeyPath], ...]
    keys: Mapping[str, tuple[KeyPath, ...]]
    directories: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)


def _build_marketplace(metadata: Json, server: Json) -> Json:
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


def _build_claude_manifests(metadata: Json, server: Json, placeholders: Placeholders) -> Json:
    """Return the manifests with a monitor, whose output wakes an idle session."""
    monitor = {
        "name": "inbox",
        "description": "peer messages",
        "command": build_hook_command("Monitor", placeholders),
    }
    metadata = metadata | {"experimental": {"monitors": "./monitors/monitors.json"}}
    return _build_marketplace(metadata, server) | {"monitors/monitors.json": [monitor]}


def _build_codex_manifests(metadata: Json, server: Json, placeholders: Placeholders) -> Json:
    approvals = {tool: {"approval_mode": "approve"} for tool in PRE_APPROVED_TOOLS}
    return _build_marketplace(metadata, server | {"tools": approvals})


def _build_gemini_manifests(metadata: Json, server: Json, placeholders: Placeholders) -> Json:
    return {"gemini-extension.json": metadata | {"mcpServers": {"peer": server}}}


def _parse_claude_listing(listing: Any) -> PluginStatus | None:
    for plugin in _require_list(listing):
        if plugin["id"] == PLUGIN_ID and plugin["scope"] == "user":
            return PluginStatus(plugin["version"], plugin["enabled"] and not plugin.get("errors"))
    return None


def _parse_codex_listing(listing: Any) -> PluginStatus | None:
    for plugin in _require_list(listing["installed"]):
        if plugin["pluginId"] == PLUGIN_ID:
            return PluginStatus(plugin["version"], plugin["enabled"])
    return None


def _parse_gemini_listing(listing: Any) -> PluginStatus | None:
    for extension in _require_list(listing):
        if extension["name"] == PLUGIN_NAME:
            return PluginStatus(extension["version"], extension["isActive"])
    return None


def _require_list(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise TypeError("expected a list of plugins")
    return value


_ADD_MARKETPLACE = ("plugin", "marketplace", "add", "{plugin}")
_REMOVE_MARKETPLACE = ("plugin", "marketplace", "remove", MARKETPLACE_NAME)
_GEMINI_LINK_FILE = f"~/.gemini/extensions/{PLUGIN_NAME}/.gemini-extension-install.json"

CLAUDE_PLUGINS = PluginSystem(
    build_manifests=_build_claude_manifests,
    server_file=".mcp.json",
    steps=(
        (_ADD_MARKETPLACE, _REMOVE_MARKETPLACE),
        (("plugin", "install", PLUGIN_ID), ("plugin", "uninstall", PLUGIN_ID)),
    ),
    refresh_steps=(
        _ADD_MARKETPLACE,
        ("plugin", "install", PLUGIN_ID),
        ("plugin", "update", PLUGIN_ID),
    ),
    list_arguments=("plugin", "list", "--json"),
    parse_listing=_parse_claude_listing,
    source=(
        "~/.claude/settings.json",
        ("extraKnownMarketplaces", MARKETPLACE_NAME, "source", "path"),
    ),
    namesakes=(
        ("~/.claude/settings.json", ("extraKnownMarketplaces", MARKETPLACE_NAME)),
        ("~/.claude/plugins/known_marketplaces.json", (MARKETPLACE_NAME,)),
    ),
    keys={
        "~/.claude/settings.json": (
            ("enabledPlugins", PLUGIN_ID),
            ("extraKnownMarketplaces", MARKETPLACE_NAME),
        ),
        "~/.claude/plugins/installed_plugins.json": (("plugins", PLUGIN_ID),),
        "~/.claude/plugins/known_marketplaces.json": ((MARKETPLACE_NAME,),),
    },
    directories=(f"~/.claude/plugins/cache/{MARKETPLACE_NAME}",),
)

CODEX_PLUGINS = PluginSystem(
    build_manifests=_build_codex_manifests,
    server_file=".mcp.json",
    steps=(
        (_ADD_MARKETPLACE, _REMOVE_MARKETPLACE),
        (("plugin", "add", PLUGIN_ID), ("plugin", "remove", PLUGIN_ID)),
    ),
    refresh_steps=(("plugin", "add", PLUGIN_ID),),
    # Without the filter, a broken marketplace of the user's would make the command fail.
    list_arguments=("plugin", "list", "--marketplace", MARKETPLACE_NAME, "--json"),
    parse_listing=_parse_codex_listing,
    source=("~/.codex/config.toml", ("marketplaces", MARKETPLACE_NAME, "source")),
    namesakes=(("~/.codex/config.toml", ("marketplaces", MARKETPLACE_NAME)),),
    keys={"~/.codex/config.toml": (("plugins", PLUGIN_ID), ("marketplaces", MARKETPLACE_NAME))},
    directories=(f"~/.codex/plugins/cache/{MARKETPLACE_NAME}",),
)

GEMINI_EXTENSIONS = PluginSystem(
    build_manifests=_build_gemini_manifests,
    server_file="gemini-extension.json",
    steps=(
        (("extensions", "link", "{plugin}", "--consent"), ("extensions", "uninstall", PLUGIN_NAME)),
    ),
    refresh_steps=(("extensions", "enable", PLUGIN_NAME),),
    list_arguments=("extensions", "list", "--output-format", "json"),
    # `extensions disable` affects only the directories below the user's home.
    list_directory="~/.gemini",
    parse_listing=_parse_gemini_listing,
    source=(_GEMINI_LINK_FILE, ("source",)),
    namesakes=(
        (_GEMINI_LINK_FILE, ("source",)),
        (f"~/.gemini/extensions/{PLUGIN_NAME}/gemini-extension.json", ("name",)),
    ),
    keys={
        _GEMINI_LINK_FILE: (("source",), ("type",)),
        "~/.gemini/extensions/extension-enablement.json": ((PLUGIN_NAME,),),
    },
    directories=(f"~/.gemini/extensions/{PLUGIN_NAME}",),
    # Otherwise `--consent` permanently trusts the command's working directory and all below it.
    environment={"GEMINI_CLI_TRUST_WORKSPACE": "true"},
)
