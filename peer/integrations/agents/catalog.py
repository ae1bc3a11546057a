"""The programs of agents that `peer connect` knows: one row each, data and no code.

In the texts and values `{name}` is the peer's full address, for a home may have its name in several
clusters; `{home}` is the private folder, and `{command}` and `{arguments}` start the MCP server.
To add a program, add a row. Its parts are applied in order, and are defined in `files`,
`hook_settings` and `permissions`.
"""

from __future__ import annotations

from peer.integrations.agents.config_files import (
    ConfigEntry,
    InstructionsBlock,
    ServerEntry,
    SkillFile,
    VariablesEntry,
)
from peer.integrations.agents.hook_settings import HookEntry
from peer.integrations.agents.permissions import (
    ClaudeApprovals,
    CodexApprovals,
    LegacyClaudeGrants,
    LegacyCodexGrants,
    OpencodePrompts,
)
from soma_protocol.records import record

_HOOK_TIMEOUT_SECONDS = 20
_IDENTITY_VARIABLES = {"PEER_AGENT": "{name}", "PEER_HOME": "{home}"}
_SERVER = {"command": "{command}", "args": "{arguments}", "env": _IDENTITY_VARIABLES}


@record(kw_only=True)
class AgentProgram:
    """`folder` shows that it is installed, as `program` does; `moved_by` names another one."""

    name: str
    title: str
    program: str
    folder: str
    folder_variable: str = ""
    parts: tuple[ConfigEntry, ...] = ()
    notes: tuple[str, ...] = ()


def _build_hooks(
    file: str, *events: str, timeout: int = _HOOK_TIMEOUT_SECONDS
) -> tuple[ConfigEntry, ...]:
    return tuple(HookEntry(file, event, timeout) for event in events)


AGENTS = (
    AgentProgram(
        name="claude",
        title="Claude Code",
        program="claude",
        folder="~/.claude",
        folder_variable="CLAUDE_CONFIG_DIR",
        parts=(
            # Its search for tools would hide them from the model (seen with 2.1.353).
            ServerEntry(
                "~/.claude.json",
                ("mcpServers", "peer"),
                {"type": "stdio"} | _SERVER | {"alwaysLoad": True},
            ),
            VariablesEntry("~/.claude/settings.json", ("env",), _IDENTITY_VARIABLES),
            LegacyClaudeGrants("~/.claude/settings.json"),
            ClaudeApprovals("~/.claude/settings.json"),
            *_build_hooks("~/.claude/settings.json", "SessionStart", "PreToolUse", "Stop"),
            SkillFile("~/.claude/skills/peer/SKILL.md"),
        ),
    ),
    AgentProgram(
        name="codex",
        title="Codex",
        program="codex",
        folder="~/.codex",
        folder_variable="CODEX_HOME",
        parts=(
            LegacyCodexGrants("~/.codex/config.toml"),
            ServerEntry("~/.codex/config.toml", ("mcp_servers", "peer"), _SERVER),
            CodexApprovals("~/.codex/config.toml"),
            VariablesEntry(
                "~/.codex/config.toml", ("shell_environment_policy", "set"), _IDENTITY_VARIABLES
            ),
            *_build_hooks("~/.codex/hooks.json", "SessionStart", "PreToolUse", "Stop"),
            InstructionsBlock("~/.codex/AGENTS.md"),
        ),
        notes=("Codex silently skips new or changed hooks; trust them there with /hooks",),
    ),
    AgentProgram(
        name="gemini",
        title="Gemini CLI",
        program="gemini",
        folder="~/.gemini",
        parts=(
            ServerEntry("~/.gemini/settings.json", ("mcpServers", "peer"), _SERVER),
            *_build_hooks(
                "~/.gemini/settings.json",
                "SessionStart",
                "BeforeTool",
                "AfterAgent",
                timeout=_HOOK_TIMEOUT_SECONDS * 1000,  # Gemini CLI counts in milliseconds.
            ),
            InstructionsBlock("~/.gemini/GEMINI.md"),
        ),
        notes=("Gemini CLI gives its shell no name of a peer: there, add --as {name} to commands",),
    ),
    AgentProgram(  # as its manual says, and not tried
        name="agy",
        title="Antigravity CLI",
        program="agy",
        folder="~/.gemini/antigravity-cli",
        parts=(
            ServerEntry("~/.gemini/config/mcp_config.json", ("mcpServers", "peer"), _SERVER),
            SkillFile("~/.gemini/antigravity-cli/skills/peer/SKILL.md"),
        ),
        notes=(
            "no hooks are set up: nothing wakes it when a message comes, or stops it for a halt",
            "Antigravity CLI gives its shell no name of a peer: there, add --as {name} to commands",
        ),
    ),
    AgentProgram(
        name="opencode",
        title="opencode",
        program="opencode",
        folder="~/.config/opencode",
        parts=(
            ServerEntry(
                "~/.config/opencode/opencode.json",
                ("mcp", "peer"),
                {
                    "type": "local",
                    "command": ["{command}", "{arguments}"],
                    "environment": _IDENTITY_VARIABLES,
                },
            ),
            OpencodePrompts("~/.config/opencode/opencode.json"),
            InstructionsBlock("~/.config/opencode/AGENTS.md"),
        ),
        notes=("opencode has no hooks of this kind: nothing wakes it when a message comes",),
    ),
    # No program: only the ticks, for any peer.
    AgentProgram(name="cron", title="The scheduler", program="", folder=""),
)
