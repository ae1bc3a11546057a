"""The state of an ACP agent's tool call, which arrives as a series of partial updates."""

from __future__ import annotations

import json
import re

from peer.engines.acp.job import SERVER_NAME
from peer.engines.interface.transcript import format_tool_input
from peer.engines.json_fields import Json, get_field, get_text, list_objects

MAX_DETAIL_CHARS = 20_000
_KINDS = ("read", "search", "think", "edit", "delete", "move", "execute", "fetch", "switch_mode")
_TOOL_NAME = re.compile(r"[A-Za-z][\w./-]{0,63}")
# The names that Claude Code and opencode give to the tools of an MCP server.
_TASK_TOOL = re.compile(rf"(?:mcp__{SERVER_NAME}__|{SERVER_NAME}_)\w+")


class ToolCall:
    """One tool call.

    Attributes:
        id: The agent's ID of the call.
        kind: The protocol's class of the tool, or `other`.
        name: The tool's name if the agent reveals it, and otherwise its kind.
        is_mcp_tool: Whether the agent has named the MCP server that it calls.
        is_task_tool: Whether it calls the task's MCP server.
        is_reported: Whether the transcript has the call.
        is_finished: Whether the transcript has its result.
        input_text: The latest description of its input.
        streamed_output: The end of the output that Codex sends while a command runs.
    """

    def __init__(self, call_id: str, announcement: Json) -> None:
        self.id = call_id
        self.kind = self._announced_kind = get_kind(announcement)
        title = get_text(announcement, "title")
        # Gemini CLI's title is the command, whereas opencode starts with the tool's name.
        is_name = "rawInput" in announcement and _TOOL_NAME.fullmatch(title)
        self.name = get_text(announcement, "name")[:64] or (title if is_name else self.kind)
        self.is_mcp_tool = False
        # The model chooses later titles, and those of commands and files, so they prove nothing.
        self.is_task_tool = bool(
            is_name
            and _TASK_TOOL.fullmatch(title)
            and self.kind == "other"
            and not list_paths(announcement)
        )
        if get_field(announcement, "_meta", "is_mcp_tool_call"):  # Codex labels it as a command.
            self._identify_mcp_tool(
                get_text(announcement, "rawInput", "server"),
                get_text(announcement, "rawInput", "tool"),
            )
        self.is_reported = self.is_finished = False
        self.input_text = self.streamed_output = ""
        self.apply_update(announcement)

    def apply_update(self, update: Json) -> None:
        """Take in an update or a permission request for this call."""
        kind = get_kind(update)
        has_command = kind == "execute" and get_field(update, "rawInput", "command")
        if self.is_task_tool and (has_command or kind not in ("other", self._announced_kind)):
            # The model has given one ID to two calls, and the second must get its own permission.
            self.is_task_tool = self.is_mcp_tool = False
            self.kind = kind
        if server := get_text(update, "_meta", "gemini-cli", "mcp", "server_name"):
            tool = get_text(update, "_meta", "gemini-cli", "mcp", "tool_name")
            self._identify_mcp_tool(server, tool)
        has_result = get_text(update, "status") in ("completed", "failed")
        if update.get("rawInput") or not (self.input_text or has_result):
            self.input_text = describe_input(update)[:MAX_DETAIL_CHARS]
        if output := get_text(update, "_meta", "terminal_output_delta", "data"):
            self.streamed_output = (self.streamed_output + output)[-MAX_DETAIL_CHARS:]

    def _identify_mcp_tool(self, server: str, tool: str) -> None:
        self.is_mcp_tool = True
        self.is_task_tool = server == SERVER_NAME
        self.kind = "other"
        self.name = f"{server}_{tool}"[:64]


def get_kind(update: Json) -> str:
    """Return the class of the tool in an update; `other` if it is missing or unknown."""
    kind = get_text(update, "kind")
    return kind if kind in _KINDS else "other"


def list_paths(update: Json) -> list[str]:
    """Return the paths that a call says it uses."""
    items = [*list_objects(update, "locations"), *list_objects(update, "content")]
    return list(dict.fromkeys(path for item in items if (path := get_text(item, "path"))))


def describe_input(update: Json) -> str:
    """Return a call's arguments, or its title and content if the agent does not send them."""
    if arguments := update.get("rawInput"):
        return format_tool_input(arguments)
    return "\n".join(filter(None, [get_text(update, "title"), describe_content(update)]))


def describe_content(update: Json) -> str:
    """Return the texts and file changes that an update carries."""
    parts = [
        f"{get_text(item, 'path')}:\n{get_text(item, 'newText')}"
        if item.get("type") == "diff"
        else get_text(item, "content", "text")
        for item in list_objects(update, "content")
    ]
    return "\n".join(filter(None, parts))


def describe_output(update: Json) -> str:
    """Return the result of a finished call, keeping both ends of a long one."""
    output = describe_content(update) or update.get("rawOutput") or ""
    text = output if isinstance(output, str) else json.dumps(output, ensure_ascii=False)
    if len(text) <= MAX_DETAIL_CHARS:
        return text
    return text[: MAX_DETAIL_CHARS // 2] + text[-MAX_DETAIL_CHARS // 2 :]
