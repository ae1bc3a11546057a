"""The formats of version 0.4.0, from which every later change needs a migration.

`python -m tests.support.released_formats` wrote `tests/kernel/storage/released/` for that release.
Running it again would hide a missing migration.
"""

from __future__ import annotations

import hashlib
import json
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DATABASE_SCHEMA = ROOT / "tests" / "kernel" / "storage" / "released" / "schema.sql"
WIRE_HASHES = DATABASE_SCHEMA.with_name("wire.json")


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


def write_baseline() -> None:
    """Record the current formats as the released ones."""
    schema = (ROOT / "peer" / "kernel" / "storage" / "schema.sql").read_text(encoding="utf-8")
    statements = " ".join(re.sub(r"--.*", "", schema).split()).replace("; ", ";\n")
    header = "-- The database of version 0.4.0. Do not edit it; add a migration."
    DATABASE_SCHEMA.write_text(f"{header}\n{statements}\n", encoding="utf-8")
    WIRE_HASHES.write_text(json.dumps(hash_wire_schemas(), indent=2) + "\n", encoding="utf-8")


if __name__ == "__main__":
    write_baseline()
