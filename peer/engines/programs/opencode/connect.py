"""Connect opencode through one plugin, which is generated from `plugin.js`."""

from __future__ import annotations

import json
import os

from peer.engines.connect.config_files import (
    GENERATED_NOTICE,
    GeneratedFile,
    Placeholders,
)
from peer.engines.connect.connector import ConfigDirectory, Connector
from peer.engines.connect.permissions import PROMPTED_TOOLS
from peer.home.version import PEER_COMMAND

_CONFIG = "~/.config/opencode/opencode.json"
_EMPTY_SETTINGS = "const SETTINGS = {}"


def _build_plugin(placeholders: Placeholders) -> str:
    """Return the source of opencode's plugin, with the settings of one connection filled in."""
    home = placeholders["home"]
    address = placeholders["name"]
    settings = {
        "command": PEER_COMMAND,
        "identity": ["--home", home, "--as", address],
        "variables": {"PEER_AGENT": address, "PEER_HOME": home, "PEER_PROGRAM": "opencode"},
        "promptedTools": [f"peer_{tool}" for tool in PROMPTED_TOOLS],
        # The advice is part of the plugin because it must outlive an uninstalled package.
        "advice": (
            "In a terminal, run `peer doctor`, then `peer connect opencode` to repair the plugin,"
            " or add --remove to disconnect. If soma-network was uninstalled, delete"
            f" {placeholders['file']}"
        ),
    }
    with open(os.path.join(os.path.dirname(__file__), "plugin.js"), encoding="utf-8") as file:
        template = f"// {GENERATED_NOTICE}\n{file.read()}"
    return template.replace(_EMPTY_SETTINGS, f"const SETTINGS = {json.dumps(settings, indent=2)}")


CONNECTOR = Connector(
    name="opencode",
    title="opencode",
    # opencode reads OPENCODE_CONFIG_DIR in addition to this directory, not instead of it.
    directory=ConfigDirectory(
        "~/.config/opencode", "XDG_CONFIG_HOME", "opencode", accepts_jsonc=True
    ),
    servers=(_CONFIG, "mcp"),
    entries=(GeneratedFile("~/.config/opencode/plugins/peer.js", _build_plugin),),
    notes=(
        (
            "by default, opencode runs commands and edits files without asking, also when a"
            ' message wakes it; to be asked, set "permission": {"bash": "ask", "edit": "ask"}'
            " in opencode.json"
        ),
    ),
)
