"""Connect Antigravity CLI. This is based on its manual, and has not been tested."""

from __future__ import annotations

from peer.agents.connect.config_files import (
    ServerEntry,
    SkillFile,
)
from peer.agents.connect.connector import SERVER, ConfigDirectory, Connector

CONNECTOR = Connector(
    name="agy",
    title="Antigravity CLI",
    directory=ConfigDirectory("~/.gemini/antigravity-cli"),
    server=ServerEntry("~/.gemini/config/mcp_config.json", ("mcpServers", "peer"), SERVER),
    skill=SkillFile("~/.gemini/antigravity-cli/skills/peer/SKILL.md"),
    guards_home=False,
    notes=(
        "no hooks are installed, so messages do not wake this agent and halts do not stop it",
        (
            "Antigravity CLI does not pass the peer's name to its shell; add --as {name} to "
            "commands there"
        ),
    ),
)
