"""Connect Gemini CLI: its server, hooks and policy, as of version 0.72."""

from __future__ import annotations

import json
import re

from peer.engines.connect.config_files import (
    GENERATED_NOTICE,
    GeneratedFile,
    Placeholders,
    ServerEntry,
    build_skill,
)
from peer.engines.connect.connector import (
    IDENTITY_VARIABLES,
    SERVER,
    ConfigDirectory,
    Connector,
)
from peer.engines.connect.environment import CREDENTIAL_VARIABLES
from peer.engines.connect.hook_settings import (
    HOOK_TIMEOUT_SECONDS,
    build_hooks,
)
from peer.engines.connect.permissions import PRE_APPROVED_TOOLS

_SETTINGS = "~/.gemini/settings.json"
_TIMEOUT_MS = HOOK_TIMEOUT_SECONDS * 1000
# Gemini CLI expands `${NAME:-}` when it loads the entry. The braces are doubled for formatting.
_FORWARDED = {name: "${{" + name + ":-}}" for name in CREDENTIAL_VARIABLES}


def _build_policy(placeholders: Placeholders) -> str:
    """Return the Gemini CLI policy that pre-approves the tools that exchange text.

    The priority is the lowest, so the user's own rules win.
    One more rule denies the home's keys, because hooks do not run in an untrusted folder.
    """
    # The pattern is matched against the arguments as JSON.
    home = re.escape(json.dumps(placeholders["home"], ensure_ascii=False)[1:-1])
    pattern = json.dumps(home + r"[/\\]+(stewards|peers)[/\\]+[^/\\]+[/\\]+key", ensure_ascii=False)
    denial = f'\n[[rule]]\ntoolName = "*"\nargsPattern = {pattern}\ndecision = "deny"\n'
    return f"# {GENERATED_NOTICE}\n{denial}priority = 999\n" + "".join(
        f'\n[[rule]]\nmcpName = "peer"\ntoolName = "{tool}"\ndecision = "allow"\npriority = 0\n'
        for tool in PRE_APPROVED_TOOLS
    )


CONNECTOR = Connector(
    name="gemini",
    title="Gemini CLI",
    directory=ConfigDirectory("~/.gemini", "GEMINI_CLI_HOME", ".gemini"),
    servers=(_SETTINGS, "mcpServers"),
    entries=(
        *build_hooks(_SETTINGS, "SessionStart", "BeforeAgent", "BeforeTool", timeout=_TIMEOUT_MS),
        *build_hooks(_SETTINGS, "AfterTool", "AfterAgent", "SessionEnd", timeout=_TIMEOUT_MS),
        ServerEntry(
            _SETTINGS, ("mcpServers", "peer"), SERVER | {"env": IDENTITY_VARIABLES | _FORWARDED}
        ),
        GeneratedFile("~/.gemini/policies/peer.toml", _build_policy),
        GeneratedFile("~/.gemini/skills/peer/SKILL.md", build_skill),
    ),
    notes=(
        "an idle Gemini CLI cannot be woken; messages arrive at the end of a turn",
        "Gemini CLI offers the tools only in folders that you have trusted",
    ),
    hook_switch=(_SETTINGS, ("hooksConfig", "enabled"), False),
)
