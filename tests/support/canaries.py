"""Fill every string of a JSON Schema with a distinct value, and search files for those values."""

from __future__ import annotations

import base64
import re
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Any

Schema = dict[str, Any]

_CANARY_CHARS = 12
_SHORT_ID_CHARS = 8
_LETTERS = str.maketrans("0189", "abcd")  # The result is valid in hexadecimal, base32 and base64.
_BASE64_RUN = re.compile(rb"[A-Za-z0-9_+/-]{24,}")


class Canaries:
    """The planted strings by field name, and the names of the fields that accept free text."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.free_text: set[str] = set()

    def plant(self, field: str) -> str:
        """Return the string that identifies a field."""
        digest = sha256(field.encode()).hexdigest().translate(_LETTERS)
        return self.values.setdefault(field, f"c{digest}"[:_CANARY_CHARS])

    def fill(self, schema: Schema, definitions: Schema, field: str) -> Any:
        """Return a value with all optional fields, and with one element in each array."""
        if "$ref" in schema:
            return self.fill(definitions[schema["$ref"].rpartition("/")[2]], definitions, field)
        if "anyOf" in schema:
            return self.fill(schema["anyOf"][0], definitions, field)
        if "const" in schema or "enum" in schema:
            return schema.get("enum", [schema.get("const")])[0]
        match schema.get("type", "string"):
            case "object":
                children = schema.get("properties", {"any": {}})
                return {
                    name: self.fill(child, definitions, f"{field}.{name}")
                    for name, child in children.items()
                }
            case "array":
                elements = schema.get("prefixItems") or [schema["items"]]
                return [self.fill(element, definitions, field) for element in elements]
            case "string":
                return self._fill_string(schema.get("pattern", ""), field)
            case "boolean":
                return False
            case _:
                return max(schema.get("minimum", 1), 1)

    def _fill_string(self, pattern: str, field: str) -> str:
        if re.search(pattern, "Two words"):
            self.free_text.add(field)
        canary = self.plant(field)
        if re.search(pattern, canary[:_SHORT_ID_CHARS]) and not re.search(pattern, canary):
            canary = self.values[field] = canary[:_SHORT_ID_CHARS]
        padded = (canary.ljust(length, "a") for length in range(len(canary), 129))
        return next(text for text in (*padded, f"{canary}@lab") if re.search(pattern, text))

    def search(self, files: Iterable[bytes]) -> set[str]:
        """Return the fields whose string is in a file, also if that is compressed or in base64."""
        content = b"\n".join(form for data in files for form in _iter_decodings(data))
        return {field for field, canary in self.values.items() if canary.encode() in content}


def _iter_decodings(data: bytes) -> Iterator[bytes]:
    yield data
    for header in re.finditer(rb"\x1f\x8b|\x78[\x01\x5e\x9c\xda]", data):
        with suppress(zlib.error):
            yield zlib.decompressobj(wbits=47).decompress(data[header.start() :])
    for run in _BASE64_RUN.findall(data):
        yield base64.urlsafe_b64decode(run[: len(run) // 4 * 4])
