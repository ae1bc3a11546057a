"""The programs of agents that `peer connect` knows: one row each, data and no code.

In the texts and values `{name}` is the peer's full address, for a home may have its name in several
clusters; `{home}` is the private folder, and `{command}` and `{arguments}` start the MCP server.
To add a program, add a row. Its parts are applied in order, and are defined in `files`,
`hook_settings` and `permissions`.
"""

from __future__ import annotations

from peer.connect.files import Block, Part, Server, Skill, Variables
from peer.connect.hook_settings import Hook
from peer.connect.permissions import (
    ClaudeApprovals,
    CodexApprovals,
    LegacyClaudeGrants,
    LegacyCodexGrants,
    OpencodePrompts,
)
from protocol.records import record

_HOOK_TIMEOUT_SECONDS = 20
_WHO = {"PEER_AGENT": "{name}", "PEER_HOME": "{home}"}
_SERVER = {"command": "{command}", "args": "{arguments}", "env": _WHO}


@record(kw_only=True)
class Agent:
    """`folder` shows that it is installed, as `program` does; `moved_by` names another one."""

    name: str
    title: str
    program: str
    folder: str
    moved_by: str = ""
    parts: tuple[Part, ...] = ()
    notes: tuple[str, ...] = ()


def _hooks(file: str, *events: str, timeout: int = _HOOK_TIMEOUT_SECONDS) -> tuple[Part, ...]:
    return tuple(Hook(file, event, timeout) for event in events)


AGENTS = (
    Agent(
        name="claude",
        title="Claude Code",
        program="claude",
        folder="~/.claude",
        moved_by="CLAUDE_CONFIG_DIR",
        parts=(
            # Its search for tools would hide them from the model (seen with 2.1.353).
            Server(
                "~/.claude.json", ("mcpServers", "peer"),
                {"type": "stdio"} | _SERVER | {"alwaysLoad": True},
            ),
            Variables("~/.claude/settings.json", ("env",), _WHO),
            LegacyClaudeGrants("~/.claude/settings.json"),
            ClaudeApprovals("~/.claude/settings.json"),
            *_hooks("~/.claude/settings.json", "SessionStart", "PreToolUse", "Stop"),
            Skill("~/.claude/skills/peer/SKILL.md"),
        ),
    ),
    Agent(
        name="codex",
        title="Codex",
        program="codex",
        folder="~/.codex",
        moved_by="CODEX_HOME",
        parts=(
            LegacyCodexGrants("~/.codex/config.toml"),
            Server("~/.codex/config.toml", ("mcp_servers", "peer"), _SERVER),
            CodexApprovals("~/.codex/config.toml"),
            Variables("~/.codex/config.toml", ("shell_environment_policy", "set"), _WHO),
            *_hooks("~/.codex/hooks.json", "SessionStart", "PreToolUse", "Stop"),
            Block("~/.codex/AGENTS.md"),
        ),
        notes=("Codex silently skips new or changed hooks; trust them there with /hooks",),
    ),
    Agent(
        name="gemini",
        title="Gemini CLI",
        program="gemini",
        folder="~/.gemini",
        parts=(
            Server("~/.gemini/settings.json", ("mcpServers", "peer"), _SERVER),
            *_hooks(
                "~/.gemini/settings.json", "SessionStart", "BeforeTool", "AfterAgent",
                timeout=_HOOK_TIMEOUT_SECONDS * 1000,  # Gemini CLI counts in milliseconds.
            ),
            Block("~/.gemini/GEMINI.md"),
        ),
        notes=("Gemini CLI gives its shell no name of a peer: there, add --as {name} to commands",),
    ),
    Agent(  # as its manual says, and not tried
        name="agy",
        title="Antigravity CLI",
        program="agy",
        folder="~/.gemini/antigravity-cli",
        parts=(
            Server("~/.gemini/config/mcp_config.json", ("mcpServers", "peer"), _SERVER),
            Skill("~/.gemini/antigravity-cli/skills/peer/SKILL.md"),
        ),
        notes=(
            "no hooks are set up: nothing wakes it when a message comes, or stops it for a halt",
            "Antigravity CLI gives its shell no name of a peer: there, add --as {name} to commands",
        ),
    ),
    Agent(
        name="opencode",
        title="opencode",
        program="opencode",
        folder="~/.config/opencode",
        parts=(
            Server(
                "~/.config/opencode/opencode.json",
                ("mcp", "peer"),
                {"type": "local", "command": ["{command}", "{arguments}"], "environment": _WHO},
            ),
            OpencodePrompts("~/.config/opencode/opencode.json"),
            Block("~/.config/opencode/AGENTS.md"),
        ),
        notes=("opencode has no hooks of this kind: nothing wakes it when a message comes",),
    ),
    # No program: only the ticks, for any peer.
    Agent(name="cron", title="The scheduler", program="", folder=""),
)  # fmt: skip
