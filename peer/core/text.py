"""What all answers have in common: their JSON, times, addresses, texts on one line.

Start-up counts: every command that shows something imports this.
"""

from __future__ import annotations

import time
from typing import Any, ClassVar, Self

Row = dict[str, Any]
_MAX_TIMESTAMP_MS = 253_402_300_799_000  # the last second of the year 9999


def format_timestamp(timestamp_ms: int) -> str:
    """A time as JSON has it, `2026-11-21T09:00:00Z`; whatever somebody claims, in this form."""
    return time.strftime(
        "%Y-%m-%dT%H:%M:%SZ", time.gmtime(min(timestamp_ms, _MAX_TIMESTAMP_MS) // 1000)
    )


def format_minute(timestamp: str) -> str:
    """Such a time as people read it, `2026-11-21 09:00`."""
    return timestamp[:16].replace("T", " ")


def one_line(text: str, max_chars: int) -> str:
    """The beginning of a text, on one line, with nothing in it that could not be seen."""
    line = "".join(c if c.isprintable() else "?" for c in " ".join(text.split()))
    return truncate(line, max_chars)


def truncate(text: str, max_chars: int) -> str:
    """At most so many characters, of which the last shows that there were more."""
    return text if len(text) <= max_chars else f"{text[: max_chars - 1]}…"


class JsonModel:
    """The base of all that the API returns and commands show: a dataclass that knows its JSON.

    A member of the JSON has the name of its field; only `sender` is `from` there, which is no name
    in Python.
    """

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]

    @classmethod
    def from_row(cls, row: Row) -> Self:
        """The record of a row of JSON that has its members, all of them and no others."""
        return cls(**{"sender" if name == "from" else name: row[name] for name in row})

    def to_json(self) -> Row:
        """What the command line prints of it with `--json`."""
        return {
            "from" if name == "sender" else name: _to_json_value(getattr(self, name))
            for name in self.__match_args__
        }


def _to_json_value(value: Any) -> Any:
    if isinstance(value, JsonModel):
        return value.to_json()
    return [_to_json_value(one) for one in value] if isinstance(value, tuple) else value
