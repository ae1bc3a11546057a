"""Separate a model's answer from the reasoning and tool calls that a server left in its text."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from peer.extensions.engines.api.history import Json, ToolCall

_THINK_TAG = r"(?:(?:seed:)?think|thinking|thought|reasoning)"
_OPENING = rf"(?:<{_THINK_TAG}>|\[THINK\]|◁think▷|<\|begin_of_thought\|>)"
_CLOSING = rf"(?:</{_THINK_TAG}>|\[/THINK\]|◁/think▷|<\|end_of_thought\|>)"
# The gpt-oss models write their reasoning and their answer in channels of one text.
_BEFORE_FINAL_CHANNEL = re.compile(r"\A\s*<\|.*<\|channel\|>final<\|message\|>", re.DOTALL)
_END_TOKEN = re.compile(r"<\|(?:im_end|eot_id|end|return|endoftext)\|>\s*\Z")
_CODE = r"```.*?```|`[^`\n]*`"
_CALL_START = r"<tool_call>|<function=|\[TOOL_CALLS\]|<\|python_tag\|>"
# Tags count only outside code and before a tool call, whose arguments may contain anything.
_REASONING = re.compile(
    rf"(?P<kept>{_CODE}|(?:{_CALL_START}).*)|{_OPENING}.*?{_CLOSING}|^[ \t]*{_OPENING}.*",
    re.DOTALL | re.IGNORECASE | re.MULTILINE,
)
_FIRST_TAG = re.compile(
    rf"{_CODE}|(?P<tag>{_OPENING}|(?<![\"'])(?P<closing>{_CLOSING}))", re.DOTALL | re.IGNORECASE
)
_CODE_OR_CALL = re.compile(rf"{_CODE}|(?P<call>{_CALL_START})", re.DOTALL)
_FENCED = re.compile(r"```\w*\s*(.*?)\s*```", re.DOTALL)
_FUNCTION = re.compile(r"<function=([\w.-]+)>(.*?)(?:</function>|\Z)", re.DOTALL)
_PARAMETER = re.compile(r"<parameter=([\w-]+)>\n?(.*?)\n?</parameter>", re.DOTALL)
_NAMED_CALL = re.compile(r"\s*([\w.-]+)(?:\[ARGS\])?\s*(?=\{)")
_DECODER = json.JSONDecoder(strict=False)  # Models write raw line breaks in strings.


def strip_reasoning(text: str) -> str:
    """Remove reasoning in tags such as `<think>`, also if one of the two tags is missing."""
    if _decode_json(text) is not None:
        return text.strip()
    text = _END_TOKEN.sub("", _BEFORE_FINAL_CHANNEL.sub("", text))
    first_tag = next((match for match in _FIRST_TAG.finditer(text) if match["tag"]), None)
    if first_tag and first_tag["closing"]:  # The chat template has opened the block.
        text = text[first_tag.end() :]
    return _REASONING.sub(lambda match: match["kept"] or "", text).strip()


def parse_arguments(value: object) -> Json | None:
    """Return a call's arguments from an object, or from text that encodes one, else None."""
    for _ in range(3):  # Some servers encode the text again.
        if not isinstance(value, str):
            break
        text = _remove_fence(value)
        if text in ("", "null"):
            return {}
        value = _decode_json(text)
        if value is None:
            with suppress(MemoryError, RecursionError, SyntaxError, TypeError, ValueError):
                value = json.loads(json.dumps(ast.literal_eval(text)))
            if value is None:
                return None
    if value is None or value == []:
        return {}
    return value if isinstance(value, dict) else None


def extract_calls(text: str, tool_names: Collection[str]) -> tuple[str, list[ToolCall]]:
    """Return the text before any tool calls that are written in it, and those calls.

    A call is recognized after a chat template's marker, or as the entire text. One that an answer
    merely quotes, in code or in a sentence, is not.
    """
    calls = _convert_calls(_decode_json(_remove_fence(text)))
    if calls and all(call.name in tool_names for call in calls):
        return "", calls
    marker = next((match for match in _CODE_OR_CALL.finditer(text) if match["call"]), None)
    if marker is None or not tool_names:
        return text, []
    markup = text[marker.start() :]
    if re.match(r"(?:<tool_call>\s*)?<function=", markup):
        calls = [
            ToolCall("", name, dict(_PARAMETER.findall(body)) or parse_arguments(body))
            for name, body in _FUNCTION.findall(markup)
        ]
    else:
        calls = _parse_marked_calls(markup)
    return (text[: marker.start()].strip(), calls) if calls else (text, [])


def _parse_marked_calls(markup: str) -> list[ToolCall]:
    """Parse the JSON after each marker. A damaged call is kept, so that the model hears of it."""
    calls: list[ToolCall] = []
    while marker := re.search(_CALL_START, markup):
        markup = markup[marker.end() :].lstrip()
        if named := _NAMED_CALL.match(markup):
            markup = markup[named.end() :]
        try:
            value, end = _DECODER.raw_decode(markup)
        except (RecursionError, ValueError):
            if damaged := named or re.match(r'\[?\s*\{\s*"name"\s*:\s*"([\w.-]+)"', markup):
                calls.append(ToolCall("", damaged[1], None))
            continue
        calls += (
            [ToolCall("", named[1], parse_arguments(value))] if named else _convert_calls(value)
        )
        markup = markup[end:]
    return calls


def _convert_calls(value: Any) -> list[ToolCall]:
    """Convert one or more objects with a name and arguments, or return nothing if any is not."""
    if isinstance(value, dict):
        value = value.get("tool_calls", [value])
    calls = []
    for entry in value if isinstance(value, list) else ():
        function = entry.get("function", entry) if isinstance(entry, dict) else None
        if not isinstance(function, dict) or not isinstance(function.get("name"), str):
            return []
        keys = [key for key in ("arguments", "parameters", "input") if key in function]
        if not keys:
            return []
        calls.append(ToolCall("", function["name"], parse_arguments(function[keys[0]])))
    return calls


def _remove_fence(text: str) -> str:
    fenced = _FENCED.fullmatch(text.strip())
    return fenced[1] if fenced else text.strip()


def _decode_json(text: str) -> Any:
    try:
        return _DECODER.decode(text)
    except (RecursionError, ValueError):
        return None
