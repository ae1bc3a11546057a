"""The agent programs that `peer connect` supports, as a table of data.

A program gets the MCP server, the hooks and the skill either in a plugin or, if it cannot install
one, in its configuration files. Settings that a plugin cannot carry always go into those files.

Texts and values may contain placeholders. `{name}` is the peer's full address, because one home can
use the same name in several clusters. `{home}` is the peer's home directory, `{agent}` is the
program's name, and `{command}` and `{arguments}` start the MCP server.

To support another program, add an `AgentProgram`. The kinds of entries are defined in
`config_files`, `hook_settings` and `permissions`.
"""

from __future__ import annotations

from peer.agents.connect.config_files import (
    ConfigEntry,
    GeneratedFile,
    ServerEntry,
    SkillFile,
    VariablesEntry,
)
from peer.agents.connect.generated_files import build_gemini_policy, build_opencode_plugin
from peer.agents.connect.hook_settings import HookEntry
from peer.agents.connect.locations import ConfigDirectory
from peer.agents.connect.permissions import (
    ClaudeApprovals,
    ClaudePluginRestrictions,
    CodexApprovals,
    OpencodePrompts,
)
from peer.agents.connect.plugin_systems import (
    CLAUDE_PLUGINS,
    CODEX_PLUGINS,
    GEMINI_EXTENSIONS,
    PluginSystem,
)
from peer.core.config.json_editor import Dialect
from soma_protocol.records import record

_HOOK_TIMEOUT_SECONDS = 20
_TOOL_MATCHERS = {"PreToolUse": "*", "BeforeTool": "*", "AfterTool": "write_file|replace"}
IDENTITY_VARIABLES = {"PEER_AGENT": "{name}", "PEER_HOME": "{home}", "PEER_PROGRAM": "{agent}"}
_SERVER = {"command": "{command}", "args": "{arguments}", "env": IDENTITY_VARIABLES}
_COMMON_EVENTS = ("SessionStart", "UserPromptSubmit", "PreToolUse", "Stop", "SessionEnd")
_CLAUDE_SETTINGS = "~/.claude/settings.json"
_CODEX_CONFIG = "~/.codex/config.toml"
_GEMINI_SETTINGS = "~/.gemini/settings.json"
_OPENCODE_CONFIG = "~/.config/opencode/opencode.json"


@record(kw_only=True)
class AgentProgram:
    """An agent CLI that `peer connect` supports, and the settings that connect it to a peer.

    Attributes:
        name: The name on the command line, which is also the name of the executable.
        title: The product name.
        directory: The configuration directory.
        dialect: The JSON dialect of its configuration files.
        server: The MCP server.
        hooks: The hooks.
        skill: The instructions for the model.
        plugins: The program's plugin system, if it has one.
        script: A plugin that consists of one file, which the program loads without a command. It
            must contain the identity variables as JSON members. It is also written if the program
            is not on PATH, but then the server and the skill do not depend on it.
        settings: The further entries that are needed with and without the plugin.
        plugin_settings: The entries that are needed only with the plugin.
        standalone_settings: The entries that are needed only without the plugin.
        notes: Caveats to show to the user after connecting.
    """

    name: str
    title: str
    directory: ConfigDirectory
    dialect: Dialect = "json"
    server: ServerEntry
    hooks: tuple[HookEntry, ...] = ()
    skill: SkillFile
    plugins: PluginSystem | None = None
    script: GeneratedFile | None = None
    settings: tuple[ConfigEntry, ...] = ()
    plugin_settings: tuple[ConfigEntry, ...] = ()
    standalone_settings: tuple[ConfigEntry, ...] = ()
    notes: tuple[str, ...] = ()

    def get_installation_id(self) -> str:
        """Return the name under which a home keeps this program's plugin and original files.

        One home can serve several configuration directories of a program, each as another peer.
        """
        return f"{self.name}-{self.directory.hash_path()}"

    def list_entries(self, *, with_plugin: bool) -> tuple[ConfigEntry, ...]:
        """Return the entries for the program's configuration files, in the order of application."""
        common = (*self.settings, self.script) if self.script else self.settings
        if with_plugin:
            return (*common, *self.plugin_settings)
        return (*common, self.server, *self.standalone_settings, *self.hooks, self.skill)


def _build_hooks(
    file: str, *events: str, timeout: int = _HOOK_TIMEOUT_SECONDS
) -> tuple[HookEntry, ...]:
    return tuple(HookEntry(file, event, timeout, _TOOL_MATCHERS.get(event, "")) for event in events)


AGENTS = (
    AgentProgram(
        name="claude",
        title="Claude Code",
        directory=ConfigDirectory("~/.claude", "CLAUDE_CONFIG_DIR"),
        # Without `alwaysLoad`, tool search hides the tools from the model (seen with 2.1.353).
        server=ServerEntry(
            "~/.claude.json",
            ("mcpServers", "peer"),
            {"type": "stdio"} | _SERVER | {"alwaysLoad": True},
        ),
        hooks=_build_hooks(_CLAUDE_SETTINGS, *_COMMON_EVENTS, "StopFailure"),
        skill=SkillFile("~/.claude/skills/peer/SKILL.md"),
        plugins=CLAUDE_PLUGINS,
        settings=(VariablesEntry(_CLAUDE_SETTINGS, ("env",), IDENTITY_VARIABLES),),
        plugin_settings=(
            ClaudeApprovals(_CLAUDE_SETTINGS, in_plugin=True),
            ClaudePluginRestrictions(_CLAUDE_SETTINGS),
        ),
        standalone_settings=(ClaudeApprovals(_CLAUDE_SETTINGS),),
    ),
    AgentProgram(
        name="codex",
        title="Codex",
        directory=ConfigDirectory("~/.codex", "CODEX_HOME"),
        # Codex passes only the listed variables to an MCP server.
        server=ServerEntry(
            _CODEX_CONFIG, ("mcp_servers", "peer"), _SERVER | {"env_vars": ["CODEX_HOME"]}
        ),
        hooks=(
            *_build_hooks(
                "~/.codex/hooks.json", *(event for event in _COMMON_EVENTS if event != "SessionEnd")
            ),
            # Codex warns at every start if these two may take longer.
            *_build_hooks("~/.codex/hooks.json", "SessionEnd", "Interrupt", timeout=3),
        ),
        skill=SkillFile("~/.codex/skills/peer/SKILL.md"),
        plugins=CODEX_PLUGINS,
        settings=(
            VariablesEntry(_CODEX_CONFIG, ("shell_environment_policy", "set"), IDENTITY_VARIABLES),
        ),
        standalone_settings=(CodexApprovals(_CODEX_CONFIG),),
    ),
    AgentProgram(
        name="gemini",
        title="Gemini CLI",
        directory=ConfigDirectory("~/.gemini", "GEMINI_CLI_HOME", ".gemini"),
        dialect="comments",
        server=ServerEntry(_GEMINI_SETTINGS, ("mcpServers", "peer"), _SERVER),
        hooks=_build_hooks(
            _GEMINI_SETTINGS,
            "SessionStart",
            "BeforeAgent",
            "BeforeTool",
            "AfterTool",
            "AfterAgent",
            "SessionEnd",
            timeout=_HOOK_TIMEOUT_SECONDS * 1000,  # Gemini CLI counts in milliseconds.
        ),
        skill=SkillFile("~/.gemini/skills/peer/SKILL.md"),
        plugins=GEMINI_EXTENSIONS,
        settings=(GeneratedFile("~/.gemini/policies/peer.toml", "#", build_gemini_policy),),
        notes=(
            "an idle Gemini CLI cannot be woken; messages arrive at the end of a turn",
            "Gemini CLI offers the tools only in folders that you have trusted",
        ),
    ),
    AgentProgram(  # Based on its manual; not tested.
        name="agy",
        title="Antigravity CLI",
        directory=ConfigDirectory("~/.gemini/antigravity-cli"),
        server=ServerEntry("~/.gemini/config/mcp_config.json", ("mcpServers", "peer"), _SERVER),
        skill=SkillFile("~/.gemini/antigravity-cli/skills/peer/SKILL.md"),
        notes=(
            "no hooks are installed, so messages do not wake this agent and halts do not stop it",
            (
                "Antigravity CLI does not pass the peer's name to its shell; add --as {name} to "
                "commands there"
            ),
        ),
    ),
    AgentProgram(
        name="opencode",
        title="opencode",
        # opencode reads OPENCODE_CONFIG_DIR in addition to this directory, not instead of it.
        directory=ConfigDirectory("~/.config/opencode", "XDG_CONFIG_HOME", "opencode"),
        dialect="jsonc",
        server=ServerEntry(
            _OPENCODE_CONFIG,
            ("mcp", "peer"),
            {
                "type": "local",
                "command": ["{command}", "{arguments}"],
                "environment": IDENTITY_VARIABLES,
            },
        ),
        skill=SkillFile("~/.config/opencode/skills/peer/SKILL.md"),
        script=GeneratedFile("~/.config/opencode/plugins/peer.js", "//", build_opencode_plugin),
        standalone_settings=(OpencodePrompts(_OPENCODE_CONFIG),),
        notes=(
            (
                "by default, opencode runs commands and edits files without asking, also when a"
                ' message wakes it; to be asked, set "permission": {{"bash": "ask", "edit": "ask"}}'
                " in opencode.json"
            ),
        ),
    ),
)


def get_agent(name: str) -> AgentProgram:
    """Return the supported agent program with this name."""
    return next(agent for agent in AGENTS if agent.name == name)
