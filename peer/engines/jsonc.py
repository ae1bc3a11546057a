"""Parse JSON with comments and trailing commas, as agent programs allow in their settings."""

from __future__ import annotations

import json
import re
from typing import Any, NoReturn

_STRING = r'"[^"\\]*(?:\\.[^"\\]*)*"'
_COMMENT = re.compile(rf"{_STRING}|(//[^\r\n]*|/\*.*?\*/)", re.DOTALL)
_TRAILING_COMMA = re.compile(rf"{_STRING}|[\[{{]\s*,|(,)(?=\s*[\]}}])")


class JsonError(ValueError):
    """A document is not a valid JSON object."""


def parse_json(text: str, *, is_strict: bool = False) -> dict[str, Any]:
    """Return the values of a document whose top level is an object. A blank document has none.

    Raises:
        JsonError: The text is invalid, or `is_strict` is set and it is not plain JSON.
    """
    text = text.removeprefix("\ufeff")
    for pattern in () if is_strict else (_COMMENT, _TRAILING_COMMA):
        # Spaces keep the positions in an error message correct.
        text = pattern.sub(lambda match: re.sub(".", " ", match[0]) if match[1] else match[0], text)
    try:
        values = json.loads(text, parse_constant=_reject_constant) if text.strip() else {}
    except (ValueError, RecursionError) as error:
        kind = "JSON without comments" if is_strict else "JSON"
        raise JsonError(f"the file is not valid {kind} ({error})") from error
    if not isinstance(values, dict):
        raise JsonError("the file does not hold a JSON object")
    return values


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not allowed")
