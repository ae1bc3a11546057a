"""Separate a model's answer from the reasoning and the tool call that a server left in its text.

Other markup of a chat template is for the server to parse.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection

from peer.engines.api.history import Json, ToolCall
from peer.engines.json_fields import get_text
from peer.engines.unparsed_calls import remove_margins
from peer.platform import exact_json

# The chat template may have opened the block, and the output limit may have cut it off.
_REASONING = re.compile(r"\A(?:\s*<think>.*?(?:</think>|\Z)|.*?\n</think>\n)", re.DOTALL)
WRAPPER = re.compile(r"```\w*+|</?(?:tools|tool_calls?)>")
_BETWEEN_CALLS = re.compile(rf"(?:{WRAPPER.pattern}|[\s,\[\]])*+")
_DECODER = json.JSONDecoder(parse_float=exact_json.parse_float, strict=False)


def strip_reasoning(text: str) -> str:
    """Remove the `<think>` block with which a reply starts."""
    return _REASONING.sub("", text).strip()


def parse_arguments(value: object) -> Json | None:
    """Return a call's arguments from an object, or from text that encodes one, else None."""
    try:
        value = exact_json.loads(value or "{}", strict=False) if isinstance(value, str) else value
    except RecursionError, ValueError:
        return None
    return (value or {}) if isinstance(value, dict | None) else None


def parse_calls(text: str, tool_names: Collection[str]) -> list[ToolCall]:
    """Return the calls that are a reply's entire text, apart from margins, fences and tags."""
    return _parse_bare_calls(text, tool_names) or _parse_bare_calls(
        remove_margins(text), tool_names
    )


def _parse_bare_calls(text: str, tool_names: Collection[str]) -> list[ToolCall]:
    calls = []
    position = 0
    while (gap := _BETWEEN_CALLS.match(text, position)) and gap.end() < len(text):
        try:
            call, position = _DECODER.raw_decode(text, gap.end())
        except RecursionError, ValueError:
            return []
        if get_text(call, "name") not in tool_names or "arguments" not in call:
            return []
        calls.append(ToolCall("", call["name"], parse_arguments(call["arguments"])))
    return calls
