"""Check a user's choices about the fields of an approval, on any of the user's machines.

A field has a name and a JSON value. The user edits it as text, and the value keeps its type.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any

from peer.home.text import one_line
from peer.trust.approvals.store import Approval, DecisionOptions
from soma_protocol.errors import UsageError

MAX_CORRECTION_BYTES = 40_000  # All corrections together fit into one message.
PLAIN_NUMBER = r"[0-9]{1,30}(\.[0-9]{1,30})?"
_NAME_CHARS = 60


def format_value(value: Any) -> str:
    """Return the text that a person edits: a string as it is, and any other value as JSON."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def is_number(value: Any) -> bool:
    """Return whether a value is plain decimal digits, also in text, so that it can be limited."""
    return re.fullmatch(PLAIN_NUMBER, format_value(value)) is not None


def convert_value(name: str, old: Any, text: str) -> Any:
    """Return the value of a corrected field, which has the type of the old one.

    Args:
        name: The field's name, for the error.
        old: Its present value. None has no type, so it takes JSON, or else the text.
        text: The user's input, in the form of `format_value`.

    Raises:
        UsageError: The text is no value of that type.
    """
    if isinstance(old, str):
        return text
    with suppress(ValueError, ArithmeticError, RecursionError):
        value = json.loads(text, parse_float=partial(_parse_exact_number, name))
        if _is_field_value(value) and (old is None or _has_type_of(old, value)):
            return value
    if old is None:
        return text
    raise UsageError(
        f"{one_line(name, _NAME_CHARS)} must remain {_name_type(old)}",
        f"write it like {one_line(format_value(old), _NAME_CHARS)}",
    )


def _parse_exact_number(name: str, text: str) -> float:
    number = float(text)
    if math.isfinite(number) and Decimal(repr(number)) != Decimal(text):
        shown = one_line(name, _NAME_CHARS)
        raise UsageError(f"{shown} would be rounded to {number}", "use at most 15 digits")
    return number


def _is_field_value(value: Any) -> bool:
    elements = value if isinstance(value, list) else [value]
    return value in (None, {}) or all(
        isinstance(element, str | int) or (isinstance(element, float) and math.isfinite(element))
        for element in elements
    )


def _has_type_of(old: Any, value: Any) -> bool:
    if isinstance(old, list) and isinstance(value, list):
        return not old or {*map(_name_type, value)} <= {*map(_name_type, old)}
    return value is not None and _name_type(value) == _name_type(old)


def _name_type(value: Any) -> str:
    if isinstance(value, bool):
        return "true or false"
    if isinstance(value, int | float):
        return "a number"
    if isinstance(value, list):
        types = " or ".join(sorted({*map(_name_type, value)}))
        return f"a list in which each entry is {types}" if value else "a list"
    return "an empty object" if isinstance(value, dict) else "text"


def convert_corrections(fields: Mapping[str, Any], texts: Mapping[str, str]) -> dict[str, Any]:
    """Return the new value of each field that a user's texts change.

    Raises:
        UsageError: A field does not exist, or its text has the wrong type.
    """
    _require_fields(fields, *texts)
    return {
        name: convert_value(name, fields[name], text)
        for name, text in texts.items()
        if text != format_value(fields[name])
    }


def check_options(approval: Approval, options: DecisionOptions, *, always: bool) -> None:
    """Raise `UsageError` unless the options of a decision to approve suit an approval.

    Args:
        approval: The approval, with its original fields.
        options: The corrections, and the fields that the new rule is to leave open.
        always: Whether the decision adds a rule.
    """
    if options.corrections and not approval.is_correctable:
        raise UsageError("this approval cannot be corrected", "approve it as it is, or deny it")
    try:
        size = len(json.dumps(dict(options.corrections), ensure_ascii=False).encode())
    except UnicodeEncodeError as error:
        raise UsageError("a correction is not valid Unicode", "save it as UTF-8") from error
    if size > MAX_CORRECTION_BYTES:
        raise UsageError(f"the corrections exceed {MAX_CORRECTION_BYTES:,} bytes", "shorten them")
    fields = approval.fields | convert_corrections(approval.fields, options.corrections)
    if (options.max_fields or options.any_fields) and not always:
        raise UsageError("--max and --any describe a rule", "add --always")
    _require_fields(fields, *options.any_fields)
    for name in read_maxima(fields, options).keys() & options.any_fields:
        shown = one_line(name, _NAME_CHARS)
        raise UsageError(f"{shown} has both --max and --any", "give one of them")


def read_maxima(fields: Mapping[str, Any], options: DecisionOptions) -> dict[str, str]:
    """Return the largest number that a new rule allows for each of the `max_fields`, by name.

    Raises:
        UsageError: A field does not exist, is no number, or has an invalid limit or two limits.
    """
    maxima: dict[str, str] = {}
    for entry in options.max_fields:
        # The agent chooses the names, so a field `amount=10` must not capture the limit of another.
        name, has_limit, limit = entry.rpartition("=")
        if not has_limit or (name not in fields and entry in fields):
            _require_fields(fields, entry)
            name, limit = entry, format_value(fields[entry])
        _require_fields(fields, name)
        check_maximum(name, fields[name], limit)
        if maxima.setdefault(name, limit) != limit:
            raise UsageError(f"{one_line(name, _NAME_CHARS)} has two limits", "give one of them")
    return maxima


def check_maximum(name: str, value: Any, limit: str) -> None:
    """Raise `UsageError` unless a rule can limit a field with some value to a number."""
    shown = one_line(name, _NAME_CHARS)
    if not is_number(value):
        raise UsageError(f"{shown} is not a plain number", "allow exactly this value, or any")
    if not is_number(limit):
        raise UsageError(f"the limit of {shown} is not a plain number", "use the form 10 or 2.50")


def _require_fields(fields: Mapping[str, Any], *names: str) -> None:
    for name in (name for name in names if name not in fields):
        raise UsageError(
            f"this approval has no field {one_line(name, _NAME_CHARS)}",
            f"use one of {one_line(', '.join(fields), 300)}" if fields else "leave that out",
        )
