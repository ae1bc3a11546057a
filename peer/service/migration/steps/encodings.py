"""Digests and identifiers, as every release since 0.4 computes them."""

from __future__ import annotations

import base64
import json
from hashlib import sha256

ITEM_ID_CHARS = 26


def encode_json(value: object) -> str:
    """Return a value as canonical JSON."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


def encode_base32(data: bytes) -> str:
    """Return bytes as unpadded lower-case base32."""
    return base64.b32encode(data).decode().rstrip("=").lower()


def hash_json(value: object) -> bytes:
    """Return the SHA-256 of a value's canonical JSON."""
    return sha256(encode_json(value).encode()).digest()


def hash_action(kind: str, arguments: object) -> str:
    """Return the digest by which a journal recognizes an action."""
    return hash_json([kind, arguments]).hex()[:32]


def truncate(text: str, max_chars: int) -> str:
    """Shorten a text, and end it with an ellipsis if anything was cut."""
    return text if len(text) <= max_chars else f"{text[: max_chars - 1]}…"
