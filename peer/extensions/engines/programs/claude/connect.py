"""Connect Claude Code: its plugin, hooks and permission rules, as of version 2.1.358."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from pathlib import PurePath
from typing import Any

from peer.extensions.engines.connect.config_documents import Json, invalid_file_error
from peer.extensions.engines.connect.config_files import (
    Placeholders,
    ServerEntry,
    SkillFile,
    VariablesEntry,
    edit_object,
    remove_elements,
)
from peer.extensions.engines.connect.connector import (
    IDENTITY_VARIABLES,
    SERVER,
    ConfigDirectory,
    Connector,
)
from peer.extensions.engines.connect.hook_settings import (
    COMMON_EVENTS,
    build_hooks,
    list_hook_arguments,
)
from peer.extensions.engines.connect.permissions import PRE_APPROVED_TOOLS
from peer.extensions.engines.connect.plugin_systems import (
    ADD_MARKETPLACE,
    MARKETPLACE_NAME,
    PLUGIN_ID,
    REMOVE_MARKETPLACE,
    PluginStatus,
    PluginSystem,
    build_marketplace,
    require_list,
)
from peer.kernel.base.agent_access import CONFIGURATION_FILES, SECRET_FILES
from peer.kernel.platform.shell import (
    HAS_WINDOWS_SHELLS,
    find_git_shell,
    join_posix,
    join_powershell,
)
from soma_protocol.records import record

_SETTINGS = "~/.claude/settings.json"
_TOOL_PREFIX = "mcp__peer"
_PLUGIN_TOOL_PREFIX = "mcp__plugin_peer_peer"


@record
class ClaudeRules:
    """Allow or deny rules in Claude Code's settings. The user's ask and deny rules win.

    Attributes:
        file: The settings file.
        action: The key of the rules in `permissions`.
        list_rules: Returns the rules.
        denies_home: Whether they protect the home, which `peer doctor` then points out.
    """

    file: str
    action: str
    list_rules: Callable[[Placeholders], Sequence[str]]
    denies_home: bool = False

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with the rules after the user's own."""

        def add_rules(permissions: Json) -> None:
            rules = permissions.setdefault(self.action, [])
            if not isinstance(rules, list):
                raise invalid_file_error(self.file, f"permissions.{self.action} is not a list")
            rules += [rule for rule in self.list_rules(placeholders) if rule not in rules]

        return edit_object(text, self.file, ("permissions",), add_rules)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the rules.

        Only the transaction's record can tell them from identical rules that the user wrote.
        """

        def remove_rules(permissions: Json) -> None:
            remove_elements(permissions, self.action, self.list_rules(placeholders))

        return edit_object(text, self.file, ("permissions",), remove_rules)


def _approve_tools(server: str) -> ClaudeRules:
    rules = [f"{server}__{tool}" for tool in PRE_APPROVED_TOOLS]
    return ClaudeRules(_SETTINGS, "allow", lambda _: rules)


def _list_home_rules(placeholders: Placeholders) -> list[str]:
    """Return deny rules for the home's keys and settings, which also hold without the hooks.

    A deny rule has no exceptions, so one for the whole home would lock tasks out of their files.
    The rules use gitignore patterns, and `//` starts an absolute path.
    """
    home = PurePath(os.path.realpath(str(placeholders["home"]))).as_posix()
    home = re.sub(r"\A(\w):", lambda drive: f"/{drive[1].lower()}", home)
    home = re.sub(r"[][*?]", r"\\\g<0>", home)
    return [
        *(f"Read(/{home}/{files})" for files in SECRET_FILES),
        *(f"Edit(/{home}/{files})" for files in (*SECRET_FILES, *CONFIGURATION_FILES)),
    ]


@record
class ClaudePluginRestrictions:
    """Copies of the user's ask and deny rules for the MCP tools, under their names in the plugin.

    Without them, moving the server into the plugin would silently lift those restrictions.
    """

    file: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with a copy of each such rule."""

        def add_rules(permissions: Json) -> None:
            for action, copies in _rename_restrictions(permissions).items():
                permissions[action] += [rule for rule in copies if rule not in permissions[action]]

        return edit_object(text, self.file, ("permissions",), add_rules)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the copies."""

        def remove_rules(permissions: Json) -> None:
            for action, copies in _rename_restrictions(permissions).items():
                remove_elements(permissions, action, copies)

        return edit_object(text, self.file, ("permissions",), remove_rules)


def _rename_restrictions(permissions: Json) -> dict[str, list[str]]:
    """Return the ask and deny rules for the MCP server, renamed for the plugin, by action."""
    return {
        action: [
            rule.replace(_TOOL_PREFIX, _PLUGIN_TOOL_PREFIX, 1)
            for rule in map(str, permissions[action])
            if re.match(rf"{_TOOL_PREFIX}(?:__|\*|\Z)", rule)
        ]
        for action in ("ask", "deny")
        if isinstance(permissions.get(action), list)
    }


def _build_windows_hook(posix: str, powershell: str) -> Json:
    """Use Git Bash if it is installed, because Claude Code prefers it."""
    if find_git_shell("bash"):
        return {"command": posix}
    return {"command": powershell, "shell": "powershell"}


def _build_manifests(metadata: Json, server: Json, placeholders: Placeholders) -> Json:
    """Return the manifests with a monitor, whose output wakes an idle session."""
    join = join_powershell if HAS_WINDOWS_SHELLS and not find_git_shell("bash") else join_posix
    monitor = {
        "name": "inbox",
        "description": "peer messages",
        "command": join(list_hook_arguments("Monitor", placeholders)),
    }
    metadata = metadata | {"experimental": {"monitors": "./monitors/monitors.json"}}
    return build_marketplace(metadata, server) | {"monitors/monitors.json": [monitor]}


def _parse_listing(listing: Any) -> PluginStatus | None:
    for plugin in require_list(listing):
        if plugin["id"] == PLUGIN_ID and plugin["scope"] == "user":
            return PluginStatus(plugin["version"], plugin["enabled"] and not plugin.get("errors"))
    return None


_PLUGINS = PluginSystem(
    build_manifests=_build_manifests,
    server_file=".mcp.json",
    steps=(
        (ADD_MARKETPLACE, REMOVE_MARKETPLACE),
        (("plugin", "install", PLUGIN_ID), ("plugin", "uninstall", PLUGIN_ID)),
    ),
    refresh_steps=(
        ADD_MARKETPLACE,
        ("plugin", "install", PLUGIN_ID),
        ("plugin", "update", PLUGIN_ID),
    ),
    list_arguments=("plugin", "list", "--json"),
    parse_listing=_parse_listing,
    source=(
        _SETTINGS,
        ("extraKnownMarketplaces", MARKETPLACE_NAME, "source", "path"),
    ),
    namesakes=(
        (_SETTINGS, ("extraKnownMarketplaces", MARKETPLACE_NAME)),
        ("~/.claude/plugins/known_marketplaces.json", (MARKETPLACE_NAME,)),
    ),
    keys={
        _SETTINGS: (
            ("enabledPlugins", PLUGIN_ID),
            ("extraKnownMarketplaces", MARKETPLACE_NAME),
        ),
        "~/.claude/plugins/installed_plugins.json": (("plugins", PLUGIN_ID),),
        "~/.claude/plugins/known_marketplaces.json": ((MARKETPLACE_NAME,),),
    },
    directories=(f"~/.claude/plugins/cache/{MARKETPLACE_NAME}",),
)

CONNECTOR = Connector(
    name="claude",
    title="Claude Code",
    login_query=(("auth", "status"), r'"loggedIn":\s*false'),
    directory=ConfigDirectory("~/.claude", "CLAUDE_CONFIG_DIR"),
    # Without `alwaysLoad`, tool search hides the tools from the model (seen with 2.1.353).
    server=ServerEntry(
        "~/.claude.json",
        ("mcpServers", "peer"),
        {"type": "stdio"} | SERVER | {"alwaysLoad": True},
    ),
    hooks=build_hooks(
        _SETTINGS,
        *COMMON_EVENTS,
        "PostToolUseFailure",
        "SubagentStart",
        "StopFailure",
        windows_builder=_build_windows_hook,
    ),
    skill=SkillFile("~/.claude/skills/peer/SKILL.md"),
    plugins=_PLUGINS,
    settings=(
        VariablesEntry(_SETTINGS, ("env",), IDENTITY_VARIABLES),
        ClaudeRules(_SETTINGS, "deny", _list_home_rules, denies_home=True),
    ),
    plugin_settings=(_approve_tools(_PLUGIN_TOOL_PREFIX), ClaudePluginRestrictions(_SETTINGS)),
    standalone_settings=(_approve_tools(_TOOL_PREFIX),),
    hook_switch=(_SETTINGS, ("disableAllHooks",), True),
)
