"""Find the corrections that are valid, but that a slip of the hand could have made.

A quantity is recognized by its form alone: a number, with a sign or a currency before it, and a
unit after it. A finding never refuses a correction. It asks the user to look again.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any, NamedTuple

from peer.trust.approvals.fields import PLAIN_NUMBER, convert_corrections, format_value
from peer.trust.approvals.wording import format_brief_value

_MINUS = "[-\u2212\u2013]"
_CURRENCY = r"[A-Z]{0,2}[$¢-¥\u20a0-\u20cf\u0e3f]|[A-Z]{3}"
_QUANTITY = re.compile(
    rf"(?<![\w/:-])(?:(?P<sign>{_MINUS}) ?|\+)?(?:(?P<currency>{_CURRENCY})[^\S\n]?)?"
    rf"(?P<inner_sign>{_MINUS})?\.?\d+(?:[.,]\d+)*(?:[eE][+-]?\d+)?"
    r"(?:[^\S\n]?(?P<unit>(?:[^\W\d_]|[%‰°$¢-¥\u20a0-\u20cf])+(?:/[^\W\d_]+)?))?"
)


class _Quantity(NamedTuple):
    text: str
    sign: bool
    unit: tuple[str | None, str | None]


def find_slips(fields: Mapping[str, Any], corrections: Mapping[str, str]) -> dict[str, str]:
    """Return a clause for each field whose correction changes a sign, a unit or a kind of number.

    Raises:
        UsageError: A field does not exist, or its text has the wrong type.
    """
    values = convert_corrections(fields, corrections)
    slips = {name: _compare(fields[name], value) for name, value in values.items()}
    return {name: slip for name, slip in slips.items() if slip}


def _compare(old: Any, new: Any) -> str:
    change = f"from {format_brief_value(old)} to {format_brief_value(new)}"
    if old is None:
        return "" if new is None else f"the type changes, {change}"
    if slip := _compare_quantities(_list_quantities(old), _list_quantities(new)):
        return slip
    if type(old) is int and type(new) is float:
        return f"a whole number becomes a decimal one, {change}"
    was_number, is_number = (re.fullmatch(f"-?{PLAIN_NUMBER}", str(each)) for each in (old, new))
    if isinstance(old, str) and was_number and not is_number:
        return f"a plain number becomes other text, {change}"
    if isinstance(old, str) and _QUANTITY.fullmatch(old) and not _list_quantities(new):
        return f"the number is removed, {change}"
    return ""


def _list_quantities(value: Any) -> list[_Quantity]:
    return [
        _Quantity(
            match[0], bool(match["sign"] or match["inner_sign"]), (match["currency"], match["unit"])
        )
        for element in (value if isinstance(value, list) else [value])
        for match in _QUANTITY.finditer(format_value(element))
    ]


def _compare_quantities(old: list[_Quantity], new: list[_Quantity]) -> str:
    """Compare by position, or else those that have gone with those that have come."""
    pairs = list(zip(old, new, strict=False))
    if len(old) != len(new):
        gone, come = Counter(old) - Counter(new), Counter(new) - Counter(old)
        pairs = [(before, after) for before in list(gone)[:50] for after in list(come)[:50]]
    for before, after in pairs:
        aspects = ["sign"] * (before.sign != after.sign) + ["unit"] * (before.unit != after.unit)
        if aspects:
            verb = "change" if aspects[1:] else "changes"
            change = f"from {format_brief_value(before.text)} to {format_brief_value(after.text)}"
            return f"the {' and the '.join(aspects)} {verb}, {change}"
    return ""
