"""Read JSON from an agent program or a repository, in which any field may be missing or malformed.

Hooks use this module, so it imports nothing slow.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

Json = dict[str, Any]
# Larger counts are nonsense, and their sums would overflow. Unix times in milliseconds are smaller.
_MAX_NUMBER = 10**13
_STOP_REASON_KEYS = ("stop_reason", "stopReason", "finish_reason")
_EARLY_STOP_REASONS = (
    *("length", "max_tokens", "model_context_window_exceeded", "max_turns", "max_turn_requests"),
    *("refusal", "content_filter"),
)
# ECMA-48: control sequences, operating system commands and short escape sequences; and NUL.
_CONTROL_CODES = re.compile(
    r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[ -/]*[0-~])|\x00"
)


def parse_object(text: str, parse_float: Callable[[str], float] = float) -> Json:
    """Return the JSON object in a text, or an empty one if the text is anything else."""
    try:
        return read_object(
            json.loads(text, strict=False, parse_int=_parse_integer, parse_float=parse_float)
        )
    except RecursionError, ValueError:
        return {}


def load_object(path: str) -> Json:
    """Return the object in a JSON file, or an empty one if the file is missing or invalid."""
    with suppress(OSError, ValueError), open(path, "rb") as file:
        return read_object(json.load(file))
    return {}


def _parse_integer(digits: str) -> float:
    """Parse an integer. Python refuses one with thousands of digits, and with it the whole line."""
    return int(digits) if len(digits) < 100 else float(digits)


def read_object(value: object, *path: str) -> Json:
    """Return a value, or the one at a path of keys in it, if it is a JSON object, or else `{}`."""
    value = get_field(value, *path)
    return value if isinstance(value, dict) else {}


def read_number(value: object) -> float:
    """Return a value if it is a plausible count, cost or time, or else 0."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return 0
    return value if 0 <= value < _MAX_NUMBER else 0


def read_text(value: object) -> str:
    """Return a string as it is, null as an empty string, and any other value as JSON."""
    if value is None or isinstance(value, str):
        return value or ""
    return json.dumps(value, ensure_ascii=False)


def get_field(message: object, *path: str) -> object:
    """Return the value at a path of keys in nested objects, or None."""
    for key in path:
        message = message.get(key) if isinstance(message, dict) else None
    return message


def get_text(message: object, *path: str) -> str:
    """Return the string at a path, or an empty one."""
    value = get_field(message, *path)
    return value if isinstance(value, str) else ""


def get_number(message: object, *path: str) -> float:
    """Return the plausible count or amount at a path, or 0."""
    return read_number(get_field(message, *path))


def list_objects(message: object, *path: str) -> list[Json]:
    """Return the objects in the array at a path."""
    value = get_field(message, *path)
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def clean_text(text: str) -> str:
    """Remove terminal codes and NUL characters from a text, and replace lone surrogates."""
    return _CONTROL_CODES.sub("", text).encode(errors="replace").decode()


def has_early_stop(document: Json) -> bool:
    """Return whether a program's final JSON object names a limit or a refusal as its end."""
    return any(document.get(name) in _EARLY_STOP_REASONS for name in _STOP_REASON_KEYS)
