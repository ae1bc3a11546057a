"""Format untrusted paths for messages."""

from __future__ import annotations

import re
from collections.abc import Collection

_MAX_NAMED_PATHS = 5
_MAX_PATH_CHARS = 80


def format_paths(paths: Collection[str]) -> str:
    """Return a short list of untrusted paths for a message."""
    names = [mask_syntax(path[:_MAX_PATH_CHARS]) for path in sorted(paths)[:_MAX_NAMED_PATHS]]
    if len(paths) > len(names):
        names.append(f"and {len(paths) - len(names)} more")
    return ", ".join(names)


def mask_syntax(text: str) -> str:
    """Replace the characters of an untrusted name that a terminal or an agent could act on."""
    return re.sub(r"[^\w .,:'()/+-]", "?", text)
