"""Offer a turn's model its common tools, and describe each of the others on demand (BRIEF-4).

Every request pays for each offered tool, and a small model chooses badly among many. But a change
of the list would void the provider's cache and the model's reasoning. So the list is fixed: the
common tools, those that the briefing names in backticks, and two that reach the rest. This is no
permission: any of the tools can be called.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from peer.engines.api.history import Json, ToolCall
from peer.engines.api.reply_text import parse_arguments
from peer.engines.api.tools import Tool, ToolResult
from peer.engines.json_fields import get_text

LOADER = "load_tools"
CALLER = "use_tool"
_COMMON_TOOLS = (
    *("shell", "read_file", "write_file", "edit_file", "read_page"),
    *("call_api", "send_message", "add_routine", "recall"),
)
# These names alone do not say when the tool is needed.
_HINTS = {
    "reply": "to attach files",
    "read_message": "if one is cut",
    "requests": "to list or cancel work",
    "team": "health, records",
    "finish": "to follow up later",
    "propose": "for a vote",
}
_MENTION = re.compile(r"`(\w+)`")


def select_tools(tools: Sequence[Tool], briefing: str) -> list[Tool]:
    """Return the tools for every request of a conversation that starts with this briefing."""
    named = _MENTION.findall(briefing)
    offered = [tool for tool in tools if _is_common(tool) or tool.name in named]
    others = [tool.name for tool in tools if tool not in offered]
    if not others:
        return offered
    listing = ", ".join(f"{name} ({_HINTS[name]})" if name in _HINTS else name for name in others)
    return [
        *offered,
        Tool(LOADER, f"Describe more tools: {listing}.", _define_schema(names="string")),
        Tool(CALLER, "Call a described tool.", _define_schema(name="string", arguments="object")),
    ]


def load_tools(tools: Sequence[Tool], arguments: Json) -> ToolResult:
    """Run `LOADER`, which describes each of `tools` that its arguments name."""
    words = re.findall(r"\w+", str([*arguments.values()]))
    if lines := [
        f"{tool.name}: {tool.description} Arguments: {json.dumps(tool.schema, ensure_ascii=False)}"
        for tool in tools
        if tool.name in words
    ]:
        return ToolResult("\n".join([*lines, f"Nothing was done yet; now call `{CALLER}`."]))
    choices = ", ".join(tool.name for tool in tools if not _is_common(tool))
    return ToolResult(f"Error: names must have one of {choices}.", True)


def unwrap_call(call: ToolCall) -> ToolCall:
    """Return the call that a call of `CALLER` stands for, or any other call as it is."""
    fields = dict(call.arguments or {})
    if call.name != CALLER or not (name := get_text(fields, "name")):
        return call
    del fields["name"]  # A small model may put the arguments beside the name.
    return call._replace(name=name, arguments=parse_arguments(fields.get("arguments", fields)))


def _is_common(tool: Tool) -> bool:
    return tool.name in _COMMON_TOOLS or "__" in tool.name  # The latter belong to connections.


def _define_schema(**types: str) -> Json:
    properties = {name: {"type": kind} for name, kind in types.items()}
    return {"type": "object", "properties": properties, "required": [*types]}
