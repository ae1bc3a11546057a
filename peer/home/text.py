"""Text formatting helpers and the base classes of JSON results.

Every command that prints something imports this module, so it must stay cheap to import.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial
from typing import Any, ClassVar, Self, dataclass_transform, get_args, get_type_hints

from peer.platform.dates import format_utc
from soma_protocol import DAY_MS, HOUR_MS

Row = dict[str, Any]
UNITS_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": HOUR_MS, "d": DAY_MS}
# The content of a regular expression's class for control and invisible characters.
HIDDEN_CHARACTERS = (
    r"\x00-\x09\x0b-\x1f\x7f-\x9f\xad\u034f\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2"
    r"\u115f\u1160\u17b4\u17b5\u180b-\u180f"
    r"\u200b\u200c\u200e\u200f\u2028-\u202e\u2060-\u206f\u2800\u3164\ud800-\udfff\ufe00-\ufe0e\ufeff"
    r"\uffa0\ufff0-\ufffb\U000110bd\U000110cd\U00013430-\U00013438\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff"
)
_MAX_TABLE_CELLS = 10_000


def format_timestamp(timestamp_ms: int) -> str:
    """Format milliseconds since the Unix epoch as UTC, such as `2026-11-21T09:00:00Z`.

    Times after the year 9999 are clamped, because other peers can claim any timestamp.
    """
    return format_utc(timestamp_ms, "%Y-%m-%dT%H:%M:%SZ")


def format_minute(timestamp: str) -> str:
    """Shorten an ISO 8601 timestamp for display, such as `2026-11-21 09:00`."""
    return timestamp[:16].replace("T", " ")


def format_duration(seconds: float, *, round_up: bool = False) -> str:
    """Format an approximate duration in one unit, such as `90 s`, `5 min` or `3 d`.

    Args:
        seconds: The duration. Negative values count as zero.
        round_up: Never understate the duration, as a waiting time requires. Exactly one minute,
            hour or day is then shown in that unit, and the minimum is `1 s`.
    """
    for unit, unit_s in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * unit_s or (round_up and seconds == unit_s):
            return f"{int(-(-seconds // unit_s) if round_up else seconds // unit_s)} {unit}"
    return f"{max(int(-(-seconds // 1)), 1) if round_up else max(int(seconds), 0)} s"


def format_insight_age(age_s: int) -> str:
    """Format the seconds since an insight was written, such as `3 d ago` or `just now`."""
    return "just now" if age_s < 120 else f"{format_duration(age_s)} ago"


def format_insight_time(timestamp_ms: int, age_s: int | None = None) -> str:
    """Format when an insight was written, so exactly that a reader can tell the newer of any two.

    Args:
        timestamp_ms: The Unix time, which is shown in UTC.
        age_s: The seconds since then. A stored text omits them, because they would grow false.
    """
    time = f"{format_utc(timestamp_ms, '%Y-%m-%d %H:%M:%S')}.{timestamp_ms % 1000:03}"
    return f"written {time}" if age_s is None else f"{time}, {format_insight_age(age_s)}"


def format_exact_duration(duration_ms: int) -> str:
    """Format a duration without rounding, in the syntax of TOML files: `1h`, `90m`, `1500ms`."""
    for unit, unit_ms in reversed(UNITS_MS.items()):
        if duration_ms and duration_ms % unit_ms == 0:
            return f"{duration_ms // unit_ms}{unit}"
    return f"{duration_ms}ms"


def format_count(
    number: int, singular: str, plural: str | None = None, *, group_digits: bool = False
) -> str:
    """Format a number with the matching form of a noun, such as `1 message` or `2 messages`.

    Args:
        number: The count.
        singular: The noun for a count of one.
        plural: The noun for any other count. The default is `singular` plus "s".
        group_digits: Separate thousands with commas.
    """
    noun = singular if number == 1 else plural or f"{singular}s"
    return f"{number:,} {noun}" if group_digits else f"{number} {noun}"


def format_usd(dollars: float) -> str:
    """Format US dollars as `$0.42`, or as `$0.0042` for less than a cent."""
    return f"${dollars:.2f}" if dollars >= 0.01 or not dollars else f"${max(dollars, 0.0001):.4f}"


def format_known_cost(dollars: float | None, has_unknown: bool = False) -> str:
    """Format a cost, with a `+` if a further part is unknown, or as `unknown` if all of it is."""
    if dollars is None or (has_unknown and not dollars):
        return "unknown"
    return format_usd(dollars) + "+" * has_unknown


def format_cost(row: Row) -> str:
    """Format a group's cost, of which its `unpriced_runs` make a part unknown."""
    return format_known_cost(row["cost"], bool(row["unpriced_runs"]))


def collapse_whitespace(text: str) -> str:
    """Replace each run of whitespace, including line breaks, with one space, and trim the ends."""
    return " ".join(text.split())


def trim_text(text: str) -> str:
    """Remove blank lines at the start and whitespace at the end, but not the first indentation."""
    return text[text.rfind("\n", 0, len(text) - len(text.lstrip())) + 1 :].rstrip()


def one_line(text: str, max_chars: int) -> str:
    """Return the start of a text as one line, with unprintable characters replaced by `?`."""
    line = "".join(char if char.isprintable() else "?" for char in collapse_whitespace(text))
    return truncate(line, max_chars)


def truncate(text: str, max_chars: int) -> str:
    """Shorten a text to at most `max_chars` characters, ending in `…` if anything was cut."""
    return text if len(text) <= max_chars else f"{text[: max_chars - 1]}…"


def may_have_huge_table(markdown: str) -> bool:
    """Return whether a text could be slow to render, because short rows of a table are filled."""
    lines = markdown.replace("\r", "\n").split("\n")
    return len(lines) * max(line.count("|") for line in lines) > _MAX_TABLE_CELLS


class JsonModel:
    """Base class of API results: a dataclass that converts itself to and from JSON.

    JSON keys equal the field names, except that `sender` is written as `from`, a Python keyword.
    """

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]

    @classmethod
    def from_row(cls, row: Row) -> Self:
        """Build an instance from a JSON object whose keys are exactly this class's fields."""
        return cls(**{"sender" if name == "from" else name: row[name] for name in row})

    def to_json(self) -> Row:
        """Return the JSON object that the command line prints with `--json`."""
        return {
            "from" if name == "sender" else name: _to_json_value(getattr(self, name))
            for name in self.__match_args__
        }


def _to_json_value(value: Any) -> Any:
    if isinstance(value, JsonModel):
        return value.to_json()
    return [_to_json_value(element) for element in value] if isinstance(value, tuple) else value


@dataclass_transform(kw_only_default=True, frozen_default=True)
class TypedRow(dict[str, Any]):
    """Base class of a JSON object whose keys are also typed, read-only attributes.

    It is a real dictionary, so indexing, `in`, `dict` and `json.dumps` work. The attribute `sender`
    is the key `from`, as in `JsonModel`. A field with a default is optional: unless it is given a
    value other than None or `()`, its key is absent and its attribute has the default.
    """

    _optional_names: ClassVar[frozenset[str]] = frozenset()

    def __init_subclass__(cls) -> None:
        names = vars(cls).get("__annotations__", {})
        cls._optional_names |= {name for name in names if name in vars(cls)}
        for name in names:
            read = partial(_read_field, _to_key(name), vars(cls).get(name))
            setattr(cls, name, property(read))

    def __init__(self, items: Iterable[tuple[str, Any]] = (), /, **fields: Any) -> None:
        super().__init__(items)
        for name, value in fields.items():
            if value not in (None, ()) or name not in self._optional_names:
                self[_to_key(name)] = value

    @classmethod
    def from_row(cls, row: Row) -> Self:
        """Build an instance from a JSON object, and the rows in it likewise."""
        typed = cls()
        typed.update(convert_nested_rows(cls, row))
        return typed

    def to_json(self) -> Row:
        """Return a plain dictionary with the same items."""
        return dict(self)


def _to_key(name: str) -> str:
    return "from" if name == "sender" else name


def _read_field(key: str, default: object, row: Row) -> Any:
    return row.get(key, default)


def convert_nested_rows(cls: type, row: Row) -> Row:
    """Return a JSON object in which each field that `cls` declares as typed rows has that type."""
    converted = dict(row)
    for name, value in row.items():
        if value and isinstance(value, dict | list) and (row_type := _get_row_types(cls).get(name)):
            converted[name] = convert_rows(row_type, value)
    return converted


def convert_rows(row_type: type[TypedRow], value: Row | list[Row]) -> Any:
    """Return a JSON object as a typed row, or a list of objects as a list of such rows."""
    if isinstance(value, dict):
        return row_type.from_row(value)
    return list(map(row_type.from_row, value))


@cache
def _get_row_types(cls: type) -> dict[str, type[TypedRow]]:
    return {
        name: part
        for name, hint in get_type_hints(cls).items()
        for part in (hint, *get_args(hint))
        if isinstance(part, type) and issubclass(part, TypedRow)
    }
