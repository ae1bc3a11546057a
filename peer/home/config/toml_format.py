"""Write a TOML value on one line, without loading an editor."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any


def format_toml(value: Any) -> str:
    """Return a value on one line, with escapes for the characters that an editor would hide."""
    if isinstance(value, Mapping):
        pairs = ", ".join(f"{format_key(key)} = {format_toml(item)}" for key, item in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(format_toml, value))}]"
    text = json.dumps(value, ensure_ascii=False)
    return "".join(char if char.isprintable() else f"\\U{ord(char):08X}" for char in text)


def format_key(name: str) -> str:
    """Return a key, in quotes if it needs them."""
    return name if re.fullmatch("[A-Za-z0-9_-]+", name) else format_toml(name)
