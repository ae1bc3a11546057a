"""Build the whole files that `peer connect` writes for opencode and Gemini CLI."""

from __future__ import annotations

import json
import os

from peer.agents.connect.config_files import Placeholders
from peer.agents.connect.permissions import PRE_APPROVED_TOOLS, PROMPTED_TOOLS
from peer.core.version import PEER_COMMAND

_DIRECTORY = os.path.dirname(os.path.abspath(__file__))
_EMPTY_SETTINGS = "const SETTINGS = {}"


def build_opencode_plugin(placeholders: Placeholders) -> str:
    """Return the source of opencode's plugin, with the settings of one connection filled in."""
    home = placeholders["home"]
    address = placeholders["name"]
    settings = {
        "command": PEER_COMMAND,
        "identity": ["--home", home, "--as", address],
        "variables": {"PEER_AGENT": address, "PEER_HOME": home, "PEER_PROGRAM": "opencode"},
        "instructions": os.path.join(_DIRECTORY, "instructions.md"),
        "promptedTools": [f"peer_{tool}" for tool in PROMPTED_TOOLS],
        # The advice is part of the plugin because it must outlive an uninstalled package.
        "advice": (
            "In a terminal, run `peer doctor`, then `peer connect opencode` to repair the plugin,"
            " or add --remove to disconnect. If soma-network was uninstalled, delete"
            f" {placeholders['file']}"
        ),
    }
    with open(os.path.join(_DIRECTORY, "opencode-plugin.js"), encoding="utf-8") as file:
        template = file.read()
    return template.replace(_EMPTY_SETTINGS, f"const SETTINGS = {json.dumps(settings, indent=2)}")


def build_gemini_policy(placeholders: Placeholders) -> str:
    """Return the Gemini CLI policy that pre-approves the tools that exchange text.

    An extension may not approve tools. The priority is the lowest, so the user's own rules win.
    """
    return "".join(
        f'\n[[rule]]\nmcpName = "peer"\ntoolName = "{tool}"\ndecision = "allow"\npriority = 0\n'
        for tool in PRE_APPROVED_TOOLS
    )
