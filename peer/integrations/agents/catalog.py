"""The agent programs that `peer connect` supports, as a table of data.

Texts and values may contain placeholders. `{name}` is the peer's full address, because one home can
use the same name in several clusters. `{home}` is the peer's home directory, and `{command}` and
`{arguments}` start the MCP server.

To support another program, add an entry. Its parts are applied in order, and are defined in
`config_files`, `hook_settings` and `permissions`.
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
    """An agent CLI that `peer connect` supports, and the settings that connect it to a peer.

    Attributes:
        name: The name on the command line, such as `claude`.
        title: The product name.
        program: The executable. Finding it shows that the program is installed.
        folder: The configuration directory. Its existence also shows that.
        folder_variable: An environment variable that overrides `folder`.
        parts: The entries to add to the program's configuration files.
        notes: Caveats to show to the user after connecting.
    """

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
            # Without `alwaysLoad`, tool search hides the tools from the model (seen with 2.1.353).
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
        notes=("Codex silently skips new or changed hooks; type /hooks in Codex to trust them",),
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
        notes=(("add --as {name} to commands in Gemini CLI, whose shell lacks the peer's name"),),
    ),
    AgentProgram(  # Based on its manual; not tested.
        name="agy",
        title="Antigravity CLI",
        program="agy",
        folder="~/.gemini/antigravity-cli",
        parts=(
            ServerEntry("~/.gemini/config/mcp_config.json", ("mcpServers", "peer"), _SERVER),
            SkillFile("~/.gemini/antigravity-cli/skills/peer/SKILL.md"),
        ),
        notes=(
            ("no hooks are installed, so messages do not wake this agent and halts do not stop it"),
            (
                "Antigravity CLI does not pass the peer's name to its shell; add --as {name} to "
                "commands there"
            ),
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
        notes=("opencode has no suitable hooks, so new messages do not wake it",),
    ),
    # This entry connects no program. It only schedules ticks for a peer.
    AgentProgram(name="cron", title="The scheduler", program="", folder=""),
)
