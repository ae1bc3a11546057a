"""Say what a call does, in the same words in every interface.

The verb comes from the call's method or tool, never from a value. Any text of an agent that has a
space or punctuation is quoted, so it cannot pass for the sentence around it or for another field.
A *target* is `METHOD PATH` or a tool's name. A call's `Approval.text` starts with it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from peer.home.text import format_count, truncate
from peer.trust.approvals.fields import format_value
from peer.trust.approvals.presentation import (
    ShownField,
    escape_line,
    escape_name,
    list_shown_fields,
)
from peer.trust.approvals.store import Approval

HEADERS = ("Accept", "Content-Type", "Depth", "If-Match", "If-None-Match")  # An agent's own.
_FILE_REFERENCE = re.compile(r" \([0-9]+ bytes, sha256:[0-9a-f]+\)")
_VERBS = {
    "POST": "post to",
    "PUT": "create or replace",
    "PATCH": "update",
    "DELETE": "delete",
    "PROPPATCH": "update the properties of",
    "MKCOL": "create the folder",
    "MKCALENDAR": "create the calendar",
}
_EVENT_PROPERTIES = {"SUMMARY": "event", "DTSTART": "start", "DTEND": "end", "LOCATION": "place"}
_HTTP_TARGET = re.compile(r"([A-Z]+) (/[^\s?]*)")
_PLAIN_VALUE = re.compile(r"[\w.@/+*%:-]*[\w/*%]|/", re.ASCII)
_SUBJECT_CHARS = 80
_VALUE_CHARS = 48
_NAME_CHARS = 32


def format_brief_value(value: Any, max_chars: int = _VALUE_CHARS) -> str:
    """Return the start of a value on one line. A text is quoted unless it is one plain word."""
    if isinstance(value, list):
        items = [format_brief_value(item, max_chars) for item in value[:3]]
        return f"[{', '.join(items + [f'{len(value) - 3} more'] * (len(value) > 3))}]"
    text = format_value(value)
    is_word = _PLAIN_VALUE.fullmatch(text) and text not in ("null", "true", "false")
    if is_word or not isinstance(value, str):
        return truncate(text, max_chars)
    line = truncate(re.sub(r"\s*\n\s*", " ", text[: 10 * max_chars]), max_chars)
    return escape_line(json.dumps(line, ensure_ascii=False))


def describe_target(target: str) -> str:
    """Return a verb phrase such as "delete /orders/7" or "use the tool create_issue"."""
    if match := _HTTP_TARGET.match(target):
        verb = _VERBS.get(match[1], f"send {match[1]} to")
        return f"{verb} {truncate(escape_line(match[2]), _SUBJECT_CHARS)}"
    return f"use the tool {format_brief_value(target, _SUBJECT_CHARS)}"


def summarize_fields(fields: Mapping[str, Any], max_chars: int) -> str:
    """Return `name: value` for the fields that fit, the short ones first, and count the others."""
    fields = _read_event(fields) or fields
    names = sorted(fields, key=lambda name: len(format_value(fields[name])) > _VALUE_CHARS)
    parts = [
        f"{escape_name(truncate(name, _NAME_CHARS))}: {format_brief_value(fields[name])}"
        for name in names[: max_chars // 4]
    ]
    while parts:
        omitted = len(fields) - len(parts)
        line = ", ".join(parts + [f"and {format_count(omitted, 'more field')}"] * bool(omitted))
        if len(line) <= max_chars:
            return line
        parts.pop()
    return format_count(len(fields), "field") if fields else ""


def _read_event(fields: Mapping[str, Any]) -> dict[str, str]:
    """Return the title, times and place of a body that is one iCalendar event, or else nothing."""
    body = fields.get("body")
    if len(fields) > 1 or not (isinstance(body, str) and body.startswith("BEGIN:VCALENDAR")):
        return {}
    text = re.sub(r"\r?\n[ \t]", "", body).replace("\r\n", "\n")
    _, *events = re.split(r"(?im)^BEGIN:VEVENT$", text)
    event = re.split(r"(?im)^(?:BEGIN|END):", events[0])[0] if len(events) == 1 else ""
    values = {}
    for name, label in _EVENT_PROPERTIES.items():
        matches = re.findall(rf"(?im)^{name}(?:;TZID=([\w/+-]+)|;[^:\n]*)?:(.*)$", event)
        if len(matches) > 1:
            return {}
        for zone, value in matches:
            time = re.fullmatch(r"(\d{4})(\d\d)(\d\d)(?:T(\d\d)(\d\d)\d\d(Z?))?", value)
            if time and name.startswith("DT"):
                clock = f" {time[4]}:{time[5]} {'UTC' if time[6] else zone}" if time[4] else ""
                values[label] = f"{time[1]}-{time[2]}-{time[3]}{clock}".rstrip()
            else:
                values[label] = re.sub(r"\\([,;\\])", r"\1", value)
    return values


def find_path_index(target: str, name: str) -> int | None:
    """Return the number of the segment of a target's path that a field is, or None."""
    match = _HTTP_TARGET.match(target) and re.fullmatch(r"path\.([0-9]{1,5})", name)
    return int(match[1]) if match else None


def label_field(target: str, name: str) -> str:
    """Return a field's name for a person. An agent's name with a space differs by its quotes."""
    index = find_path_index(target, name)
    return escape_name(name) if index is None else f"part {index} of the URL"


def split_path(target: str) -> list[str]:
    """Return the encoded segments of a target's path, after an empty one, or none for a tool."""
    match = _HTTP_TARGET.match(target)
    return match[2].split("/") if match else []


def list_correctable_names(approval: Approval) -> list[str]:
    """Return the names of the fields that a user can change: all but files and headers."""
    return [
        name
        for name, value in approval.fields.items()
        if not (split_path(approval.text) and name.startswith("header.") and name[7:] in HEADERS)
        and not (name.endswith(".upload") and _FILE_REFERENCE.search(format_value(value)))
    ]


def list_call_fields(approval: Approval) -> list[ShownField]:
    """Return the fields to show below a call's target, without the segments that it spells out."""
    segments = {f"path.{index}": text for index, text in enumerate(split_path(approval.text))}
    fields = {
        name: value
        for name, value in approval.fields.items()
        if not (name in segments and segments[name] == value)
    }
    return list_shown_fields(fields, lambda name: label_field(approval.text, name))
