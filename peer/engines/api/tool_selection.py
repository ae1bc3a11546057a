"""Offer a turn's model its common tools, and load each of the others on demand (BRIEF-4).

Every request pays for each offered tool, and a small model chooses badly among many. A tool is
loaded once the conversation has called it, or has its name in backticks. So `load_tools` only has
to repeat a name, a briefing or an error loads the tool that it recommends, and a resumed
conversation needs no further state. This is no permission: any of the tools can be called.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

from peer.engines.api.history import Json, Message
from peer.engines.api.tools import Tool, ToolResult

LOADER = "load_tools"
_COMMON_TOOLS = (
    *("shell", "read_file", "write_file", "edit_file", "read_page"),
    *("call_api", "send_message", "add_routine", "recall"),
)
# These names alone do not say when the tool is needed.
_HINTS = {
    "reply": "to attach files",
    "read_message": "if one is cut",
    "requests": "to list or cancel work",
    "finish": "to follow up later",
    "propose": "for a vote",
}
_MENTION = re.compile(r"`(\w+)`")


def select_tools(
    tools: Sequence[Tool], instructions: str, messages: Sequence[Message]
) -> list[Tool]:
    """Return the tools for the next request. They only grow at their end, which suits a cache.

    Args:
        tools: All tools of the turn.
        instructions: The system prompt.
        messages: The conversation so far.
    """
    deferred = {tool.name: tool for tool in tools if not _is_common(tool)}
    if not deferred:
        return list(tools)
    names = dict.fromkeys([*_MENTION.findall(instructions), *_list_mentions(messages)])
    loaded = [deferred[name] for name in names if name in deferred]
    return [*filter(_is_common, tools), _define_loader(deferred), *loaded]


def load_tools(tools: Sequence[Tool], arguments: Json) -> ToolResult:
    """Run `LOADER`, whose result loads each of `tools` that its arguments name."""
    words = re.findall(r"\w+", str([*arguments.values()]))
    if names := [f"`{tool.name}`" for tool in tools if tool.name in words]:
        return ToolResult(f"Loaded {', '.join(names)}. Nothing else was done; now make your call.")
    choices = ", ".join(tool.name for tool in tools if not _is_common(tool))
    return ToolResult(f"Error: names must have one of {choices}.", True)


def _is_common(tool: Tool) -> bool:
    return tool.name in _COMMON_TOOLS or "__" in tool.name  # The latter belong to connections.


def _list_mentions(messages: Sequence[Message]) -> Iterator[str]:
    for message in messages:
        yield from (call.name for call in message.calls)
        texts = message.results.values() if message.role == "assistant" else [message.text]
        yield from (name for text in texts for name in _MENTION.findall(text))


def _define_loader(names: Iterable[str]) -> Tool:
    schema = {"type": "object", "properties": {"names": {"type": "string"}}, "required": ["names"]}
    listing = ", ".join(f"{name} ({_HINTS[name]})" if name in _HINTS else name for name in names)
    return Tool(LOADER, f"Load more tools: {listing}.", schema)
