"""Connect Gemini CLI: its extension, hooks and policy, as of version 0.72."""

from __future__ import annotations

import json
import re

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import (
    GeneratedFile,
    Placeholders,
    ServerEntry,
    SkillFile,
)
from peer.extensions.engines.connect.connector import (
    IDENTITY_VARIABLES,
    SERVER,
    ConfigDirectory,
    Connector,
)
from peer.extensions.engines.connect.environment import CREDENTIAL_VARIABLES
from peer.extensions.engines.connect.hook_settings import (
    HOOK_TIMEOUT_SECONDS,
    build_hooks,
)
from peer.extensions.engines.connect.permissions import PRE_APPROVED_TOOLS
from peer.extensions.engines.connect.plugin_systems import (
    PLUGIN_NAME,
    PluginSystem,
)

_SETTINGS = "~/.gemini/settings.json"
_TIMEOUT_MS = HOOK_TIMEOUT_SECONDS * 1000
# Gemini CLI expands `${NAME:-}` when it loads the entry. The braces are doubled for formatting.
_FORWARDED = {name: "${{" + name + ":-}}" for name in CREDENTIAL_VARIABLES}
_LINK_FILE = f"~/.gemini/extensions/{PLUGIN_NAME}/.gemini-extension-install.json"


def _build_policy(placeholders: Placeholders) -> str:
    """Return the Gemini CLI policy that pre-approves the tools that exchange text.

    An extension may not approve tools. The priority is the lowest, so the user's own rules win.
    One more rule denies the home's keys, because hooks do not run in an untrusted folder.
    """
    # The pattern is matched against the arguments as JSON.
    home = re.escape(json.dumps(placeholders["home"], ensure_ascii=False)[1:-1])
    pattern = json.dumps(home + r"[/\\]+(stewards|peers)[/\\]+[^/\\]+[/\\]+key", ensure_ascii=False)
    denial = f'\n[[rule]]\ntoolName = "*"\nargsPattern = {pattern}\ndecision = "deny"\n'
    return f"{denial}priority = 999\n" + "".join(
        f'\n[[rule]]\nmcpName = "peer"\ntoolName = "{tool}"\ndecision = "allow"\npriority = 0\n'
        for tool in PRE_APPROVED_TOOLS
    )


def _build_manifests(metadata: Json, server: Json, placeholders: Placeholders) -> Json:
    return {"gemini-extension.json": metadata | {"mcpServers": {"peer": server}}}


_EXTENSIONS = PluginSystem(
    build_manifests=_build_manifests,
    server_file="gemini-extension.json",
    steps=(
        (("extensions", "link", "{plugin}", "--consent"), ("extensions", "uninstall", PLUGIN_NAME)),
    ),
    refresh_steps=(("extensions", "enable", PLUGIN_NAME),),
    list_arguments=("extensions", "list", "--output-format", "json"),
    # `extensions disable` affects only the directories below the user's home.
    list_directory="~/.gemini",
    list_identity={"name": PLUGIN_NAME},
    enabled_key="isActive",
    source=(_LINK_FILE, ("source",)),
    namesakes=(
        (_LINK_FILE, ("source",)),
        (f"~/.gemini/extensions/{PLUGIN_NAME}/gemini-extension.json", ("name",)),
    ),
    keys={
        _LINK_FILE: (("source",), ("type",)),
        "~/.gemini/extensions/extension-enablement.json": ((PLUGIN_NAME,),),
    },
    directories=(f"~/.gemini/extensions/{PLUGIN_NAME}",),
    # Otherwise `--consent` permanently trusts the command's working directory and all below it.
    environment={"GEMINI_CLI_TRUST_WORKSPACE": "true"},
)

CONNECTOR = Connector(
    name="gemini",
    title="Gemini CLI",
    directory=ConfigDirectory("~/.gemini", "GEMINI_CLI_HOME", ".gemini"),
    dialect="comments",
    server=ServerEntry(
        _SETTINGS, ("mcpServers", "peer"), SERVER | {"env": IDENTITY_VARIABLES | _FORWARDED}
    ),
    hooks=(
        *build_hooks(_SETTINGS, "SessionStart", "BeforeAgent", "BeforeTool", timeout=_TIMEOUT_MS),
        *build_hooks(_SETTINGS, "AfterTool", "AfterAgent", "SessionEnd", timeout=_TIMEOUT_MS),
    ),
    skill=SkillFile("~/.gemini/skills/peer/SKILL.md"),
    plugins=_EXTENSIONS,
    settings=(GeneratedFile("~/.gemini/policies/peer.toml", "#", _build_policy),),
    notes=(
        "an idle Gemini CLI cannot be woken; messages arrive at the end of a turn",
        "Gemini CLI offers the tools only in folders that you have trusted",
    ),
    hook_switch=(_SETTINGS, ("hooksConfig", "enabled"), False),
)
