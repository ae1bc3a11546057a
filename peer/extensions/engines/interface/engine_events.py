"""Make the events of any engine safe to store.

After `clean_event`, every text can be stored and every number fits a database column.
"""

from __future__ import annotations

import re
from typing import get_args

from peer.extensions.engines.interface.engine import EngineEvent, ErrorKind, UsageWindow
from peer.extensions.engines.interface.transcript import TranscriptEntry
from peer.extensions.engines.json_fields import Json, clean_text, read_number, read_text
from soma_protocol.records import field_names, replace

_MAX_WINDOWS = 10
_EMPTY_EVENT = EngineEvent()
# A session's ID becomes an argument of the program, so it must not look like an option.
_SESSION_ID = re.compile(r"(?!-)[ -~]{1,256}")


def clean_event(event: EngineEvent) -> EngineEvent:
    """Return an event in which every field has its declared type and a value that can be stored."""
    fields: Json = {}
    for name in field_names(event):
        value = getattr(event, name)
        default = getattr(_EMPTY_EVENT, name)
        if isinstance(default, str):
            fields[name] = clean_text(read_text(value))
        elif isinstance(default, bool):
            fields[name] = bool(value)
        elif isinstance(default, int):
            fields[name] = round(read_number(value))
    calls: object = event.calls  # A driver's line may have any type in any field.
    fields["calls"] = calls if isinstance(calls, int) else 0
    session: object = event.session
    fields["session"] = (
        session if isinstance(session, str) and _SESSION_ID.fullmatch(session) else ""
    )
    if fields["error_kind"] not in get_args(ErrorKind):
        fields["error_kind"] = ""
    fields["transcript"] = tuple(
        TranscriptEntry._make(clean_text(read_text(field)) for field in entry)
        for entry in event.transcript
    )
    fields["usage_windows"] = tuple(map(_clean_window, event.usage_windows[:_MAX_WINDOWS]))
    return replace(event, **fields)


def _clean_window(window: UsageWindow) -> UsageWindow:
    name = re.sub(r"[^A-Za-z0-9_ -]", "", read_text(window.name))[:40]
    used_percent = min(int(read_number(window.used_percent)), 100)
    return UsageWindow(name, used_percent, round(read_number(window.reset_at_ms)))
