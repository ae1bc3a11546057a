"""Connect Claude Code: its plugin, hooks and permission rules, as of version 2.1.358."""

from __future__ import annotations

import os
import re
from pathlib import PurePath

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import (
    Placeholders,
    RulesEntry,
    ServerEntry,
    SkillFile,
    VariablesEntry,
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
    PluginSystem,
    build_marketplace,
)
from peer.kernel.base.agent_access import CONFIGURATION_FILES, SECRET_FILES
from peer.kernel.platform.shell import (
    HAS_WINDOWS_SHELLS,
    find_git_shell,
    join_posix,
    join_powershell,
)

_SETTINGS = "~/.claude/settings.json"
_MARKETPLACE_KEY = ("extraKnownMarketplaces", MARKETPLACE_NAME)
_TOOL_PREFIX = "mcp__peer"
_PLUGIN_TOOL_PREFIX = "mcp__plugin_peer_peer"


def _approve_tools(server: str) -> RulesEntry:
    """Return allow rules for a server's pre-approved tools. The user's ask and deny rules win."""
    rules = [f"{server}__{tool}" for tool in PRE_APPROVED_TOOLS]
    return RulesEntry(_SETTINGS, ("permissions",), lambda *_: {"allow": list(rules)})


def _build_home_rules(permissions: Json, placeholders: Placeholders) -> Json:
    """Return deny rules for the home's keys and settings, which also hold without the hooks.

    A deny rule has no exceptions, so one for the whole home would lock tasks out of their files.
    The rules use gitignore patterns, and `//` starts an absolute path.
    """
    home = PurePath(os.path.realpath(str(placeholders["home"]))).as_posix()
    home = re.sub(r"\A(\w):", lambda drive: f"/{drive[1].lower()}", home)
    home = re.sub(r"[][*?]", r"\\\g<0>", home)
    reads = [f"Read(/{home}/{files})" for files in SECRET_FILES]
    edits = [f"Edit(/{home}/{files})" for files in (*SECRET_FILES, *CONFIGURATION_FILES)]
    return {"deny": reads + edits}


def _rename_restrictions(permissions: Json, placeholders: Placeholders) -> Json:
    """Return the user's ask and deny rules for the MCP server, under their names in the plugin.

    Without them, moving the server into the plugin would silently lift those restrictions.
    """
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
    list_identity={"id": PLUGIN_ID, "scope": "user"},
    source=(_SETTINGS, (*_MARKETPLACE_KEY, "source", "path")),
    namesakes=(
        (_SETTINGS, _MARKETPLACE_KEY),
        ("~/.claude/plugins/known_marketplaces.json", (MARKETPLACE_NAME,)),
    ),
    keys={
        _SETTINGS: (
            ("enabledPlugins", PLUGIN_ID),
            _MARKETPLACE_KEY,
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
        RulesEntry(_SETTINGS, ("permissions",), _build_home_rules, denies_home=True),
    ),
    plugin_settings=(
        _approve_tools(_PLUGIN_TOOL_PREFIX),
        RulesEntry(_SETTINGS, ("permissions",), _rename_restrictions),
    ),
    standalone_settings=(_approve_tools(_TOOL_PREFIX),),
    hook_switch=(_SETTINGS, ("disableAllHooks",), True),
)
