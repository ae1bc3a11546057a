"""Decide what a connected agent may do without a permission prompt.

Any peer can write to a connected agent, so a model may be talked into using every ability that is
pre-approved. Only the MCP tools that exchange text are pre-approved, each by name. No shell command
is: a prefix rule such as `Bash(peer send:*)` also allows `--attach`, `--file` and `--home`. No
directory is made writable: the peer's settings name commands that run outside any sandbox.

Each class edits one settings file and implements `config_files.ConfigEntry`. `peer connect` calls
`add_to` and `peer connect --remove` calls `remove_from`; both receive the file's text and return
the new text. `placeholders` holds the values of this connection by name, such as the peer's `home`
and its shared folder, `share`. `notes` collects messages for the user.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase

from peer.agents.connect.config_documents import (
    Json,
    invalid_file_error,
)
from peer.agents.connect.config_files import (
    Placeholders,
    edit_object,
    remove_elements,
)
from soma_protocol.records import record

PRE_APPROVED_TOOLS = (
    "read_inbox",
    "read_message",
    "read_result",
    "reply",
    "send_message",
    "ask",
    "share_insight",
    "rate_insight",
    "recall",
    "status",
)
# Finishing a task also makes work run: it starts the tasks that depend on it. A proposal starts
# other peers' agents, and a ballot is final.
PROMPTED_TOOLS = ("add_task", "take_task", "finish_task", "propose", "vote")

_CLAUDE_SERVER = "mcp__peer"
_CLAUDE_PLUGIN_SERVER = "mcp__plugin_peer_peer"


@record
class ClaudeApprovals:
    """Claude Code allow rules for the pre-approved MCP tools. The user's ask and deny rules win.

    Attributes:
        file: The settings file.
        in_plugin: Whether the MCP server comes from the plugin, which gives its tools other names.
    """

    file: str
    in_plugin: bool = False

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with an allow rule for each pre-approved tool."""

        def add_rules(permissions: Json) -> None:
            rules = permissions.setdefault("allow", [])
            if not isinstance(rules, list):
                raise invalid_file_error(self.file, "permissions.allow is not a list")
            rules += [rule for rule in self._list_rules(PRE_APPROVED_TOOLS) if rule not in rules]

        return edit_object(text, self.file, ("permissions",), add_rules)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the allow rules for the pre-approved tools.

        Only the transaction's record can tell them from identical rules that the user wrote.
        """

        def remove_rules(permissions: Json) -> None:
            remove_elements(permissions, "allow", self._list_rules(PRE_APPROVED_TOOLS))

        return edit_object(text, self.file, ("permissions",), remove_rules)

    def _list_rules(self, tools: Sequence[str]) -> list[str]:
        server = _CLAUDE_PLUGIN_SERVER if self.in_plugin else _CLAUDE_SERVER
        return [f"{server}__{tool}" for tool in tools]


@record
class ClaudePluginRestrictions:
    """Copies of the user's ask and deny rules for the MCP tools, under their names in the plugin.

    Without them, moving the server into the plugin would silently lift those restrictions.
    """

    file: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with a copy of each such rule."""

        def add_rules(permissions: Json) -> None:
            for action, copies in _rename_restrictions(permissions).items():
                permissions[action] += [rule for rule in copies if rule not in permissions[action]]

        return edit_object(text, self.file, ("permissions",), add_rules)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the copies."""

        def remove_rules(permissions: Json) -> None:
            for action, copies in _rename_restrictions(permissions).items():
                remove_elements(permissions, action, copies)

        return edit_object(text, self.file, ("permissions",), remove_rules)


def _rename_restrictions(permissions: Json) -> dict[str, list[str]]:
    """Return the ask and deny rules for the MCP server, renamed for the plugin, by action."""
    return {
        action: [
            rule.replace(_CLAUDE_SERVER, _CLAUDE_PLUGIN_SERVER, 1)
            for rule in map(str, permissions[action])
            if re.match(rf"{_CLAUDE_SERVER}(?:__|\*|\Z)", rule)
        ]
        for action in ("ask", "deny")
        if isinstance(permissions.get(action), list)
    }


@record
class CodexApprovals:
    """The Codex settings that let it call the pre-approved MCP tools without asking the user.

    A tool for which the user has chosen an approval mode is left alone.
    """

    file: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with an approval mode for each pre-approved tool."""

        def approve_tools(server: Json) -> None:
            tools = server.get("tools", {})
            if "default_tools_approval_mode" in server or not isinstance(tools, dict):
                return
            for tool in PRE_APPROVED_TOOLS:
                if isinstance(tools.setdefault(tool, {}), dict):
                    tools[tool].setdefault("approval_mode", "approve")
            server["tools"] = tools

        return edit_object(text, self.file, ("mcp_servers", "peer"), approve_tools)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the text unchanged, because these settings go with the MCP server's entry."""
        return text


@record
class OpencodePrompts:
    """The opencode rules that make it ask the user before it calls a task-related MCP tool.

    Without them, opencode runs any MCP tool that no rule mentions.
    """

    file: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the settings text with an "ask" rule for each task tool that has no rule yet."""

        def add_rules(config: Json) -> None:
            rules = config.setdefault("permission", {})
            if not isinstance(rules, dict):
                return  # The user has chosen one action for all tools.
            for tool in PROMPTED_TOOLS:
                # The last matching rule wins, so a new rule could override the user's "deny".
                if not any(fnmatchcase(f"peer_{tool}", pattern) for pattern in rules):
                    rules[f"peer_{tool}"] = "ask"

        return edit_object(text, self.file, (), add_rules)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the rules that prompt for the task tools."""

        def remove_rules(config: Json) -> None:
            rules = config.get("permission")
            if not isinstance(rules, dict) or rules == {}:
                return
            for tool in PROMPTED_TOOLS:
                if rules.get(f"peer_{tool}") == "ask":
                    del rules[f"peer_{tool}"]
            if not rules:
                del config["permission"]

        return edit_object(text, self.file, (), remove_rules)
