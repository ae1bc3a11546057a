"""Separate a model's answer from the reasoning and the tool call that a server left in its text.

Other markup of a chat template is for the server to parse.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from peer.engines.api.history import Json, ToolCall
from peer.engines.json_fields import get_text, parse_object
from peer.platform import exact_json

# The chat template may have opened the block, and the output limit may have cut it off.
_REASONING = re.compile(r"\A(?:\s*<think>.*?(?:</think>|\Z)|.*?\n</think>\n)", re.DOTALL)
_WRAPPER = re.compile(r"\A(?:```\w*|<tool_call>)|(?:```|</tool_call>)\Z")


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


def extract_calls(text: str, tool_names: Collection[str]) -> tuple[str, list[ToolCall]]:
    """Return a reply's text, or else the call that is its entire text. A quoted call is text."""
    call = parse_object(_WRAPPER.sub("", text), exact_json.parse_float)
    if get_text(call, "name") in tool_names and "arguments" in call:
        return "", [ToolCall("", call["name"], parse_arguments(call["arguments"]))]
    return text, []
