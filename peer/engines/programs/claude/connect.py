"""Connect Claude Code: its server, hooks and permission rules, as of version 2.1.358."""

from __future__ import annotations

import json
import os
import re
from pathlib import PurePath

from peer.engines.connect.config_files import (
    GENERATED_NOTICE,
    GeneratedFile,
    Placeholders,
    RulesEntry,
    ServerEntry,
    VariablesEntry,
    build_skill,
)
from peer.engines.connect.connector import (
    IDENTITY_VARIABLES,
    SERVER,
    ConfigDirectory,
    Connector,
)
from peer.engines.connect.hook_settings import (
    COMMON_EVENTS,
    build_hooks,
    list_hook_arguments,
)
from peer.engines.connect.permissions import PRE_APPROVED_TOOLS
from peer.engines.json_fields import Json
from peer.home.agent_access import CONFIGURATION_FILES, SECRET_FILES
from peer.platform.shell import (
    HAS_WINDOWS_SHELLS,
    find_git_shell,
    join_posix,
    join_powershell,
)

_EVENTS = (*COMMON_EVENTS, "PostToolUseFailure", "SubagentStart", "StopFailure")
_SETTINGS = "~/.claude/settings.json"


def _approve_tools(permissions: Json, placeholders: Placeholders) -> Json:
    """Return allow rules for the pre-approved tools. The user's ask and deny rules win."""
    return {"allow": [f"mcp__peer__{tool}" for tool in PRE_APPROVED_TOOLS]}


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


def _build_windows_hook(posix: str, powershell: str) -> Json:
    """Use Git Bash if it is installed, because Claude Code prefers it."""
    if find_git_shell("bash"):
        return {"command": posix}
    return {"command": powershell, "shell": "powershell"}


def _build_manifest(placeholders: Placeholders) -> str:
    """Return the manifest that adds a monitor to the skill. Its output wakes an idle session."""
    join = join_powershell if HAS_WINDOWS_SHELLS and not find_git_shell("bash") else join_posix
    monitor = {
        "name": "inbox",
        "description": "peer messages",
        "command": join(list_hook_arguments("Monitor", placeholders)),
    }
    manifest = {"name": "peer", "description": GENERATED_NOTICE, "skills": ["./"]}
    return json.dumps(manifest | {"experimental": {"monitors": [monitor]}}, indent=2)


CONNECTOR = Connector(
    name="claude",
    title="Claude Code",
    login_query=(("auth", "status"), r'"loggedIn":\s*false'),
    directory=ConfigDirectory("~/.claude", "CLAUDE_CONFIG_DIR"),
    servers=("~/.claude.json", "mcpServers"),
    entries=(
        VariablesEntry(_SETTINGS, ("env",), IDENTITY_VARIABLES),
        *build_hooks(_SETTINGS, *_EVENTS, windows_builder=_build_windows_hook),
        RulesEntry(_SETTINGS, ("permissions",), _build_home_rules),
        RulesEntry(_SETTINGS, ("permissions",), _approve_tools),
        # Without `alwaysLoad`, tool search hides the tools from the model (seen with 2.1.353).
        ServerEntry(
            "~/.claude.json",
            ("mcpServers", "peer"),
            {"type": "stdio"} | SERVER | {"alwaysLoad": True},
        ),
        GeneratedFile("~/.claude/skills/peer/SKILL.md", build_skill),
        GeneratedFile("~/.claude/skills/peer/.claude-plugin/plugin.json", _build_manifest),
    ),
    hook_switch=(_SETTINGS, ("disableAllHooks",), True),
)
