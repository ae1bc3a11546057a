"""The wire formats of version 0.4.0, from which every later change needs a migration."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
WIRE_HASHES = ROOT / "tests" / "home" / "storage" / "released" / "wire.json"


def hash_wire_schemas() -> dict[str, str]:
    """Return a short hash of each JSON schema that ignores the names of its definitions."""
    hashes = {}
    for file in sorted((ROOT / "protocol" / "soma_protocol" / "schemas").glob("*.json")):
        schema = json.loads(file.read_bytes())
        definitions = schema.pop("$defs", {})
        text = json.dumps(_inline_references(schema, definitions), sort_keys=True)
        hashes[file.stem] = hashlib.sha256(text.encode()).hexdigest()[:12]
    return hashes


def _inline_references(node: Any, definitions: dict[str, Any]) -> Any:
    if isinstance(node, list):
        return [_inline_references(child, definitions) for child in node]
    if not isinstance(node, dict):
        return node
    if "$ref" in node:
        node = node | {"$ref": definitions[node["$ref"].removeprefix("#/$defs/")]}
    return {key: _inline_references(child, definitions) for key, child in node.items()}
