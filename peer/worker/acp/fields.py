"""Read the fields of an agent's messages, which may be missing or of any type.

The SDK's models reject a whole message for one unknown value. Agents implement different revisions
of the protocol, and a dropped message could hide a tool call or the end of a turn.
"""

from __future__ import annotations

from typing import Any

from peer.worker.engines.event_fields import read_number

Json = dict[str, Any]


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
