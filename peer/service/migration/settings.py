"""Convert the `settings.toml` of version 0.4, keeping the user's comments and layout."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from peer.home.config.settings import (
    SETTINGS_FILE,
    find_definition,
    read_settings_text,
    validate_setting,
)
from peer.home.config.toml_editor import TomlError, parse_toml, update_toml
from soma_protocol.errors import UsageError

_WAKES_PER_DAY = 300  # The default of both versions.
_RENAMED = {"report.url": "notify.urls", "work.full": "work.trusted_squads"}


class ConvertedSettings(NamedTuple):
    """The new text of a settings file, and a sentence on each setting that it leaves out."""

    text: str
    changes: list[str]


def convert_settings(folder: str) -> ConvertedSettings:
    """Return a peer's settings in the current form. A converted file stays as it is.

    Raises:
        UsageError: The file or a remaining value is invalid. Its default might permit more.
    """
    path = os.path.join(folder, SETTINGS_FILE)
    text = read_settings_text(path)
    sections: dict[str, Any] = {}
    changes = []
    try:
        for name, value in _translate(dict(_flatten(parse_toml(text)))).items():
            if find_definition(name) is None:
                changes.append(f"The setting {name} is unknown now, and was left out.")
                continue
            *headers, key = name.split(".")
            table = sections
            for header in headers:
                table = table.setdefault(header, {})
            table[key] = validate_setting(name, value, f"{path}: {name}")
        return ConvertedSettings(update_toml(text, sections), changes)
    except TomlError as error:
        raise UsageError(f"{path}: {error}") from error


def _flatten(table: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _translate(old: dict[str, Any]) -> dict[str, Any]:
    """Replace the renamed and merged settings among values by dotted name."""
    values = {}
    for name, value in old.items():
        new_name = _RENAMED.get(name) or re.sub(r"\.shape$", ".format", name)
        values[new_name] = old.get(new_name, value)
    if values.pop("memory.semantic", "") == "no" and values.get("memory.inject") != "no":
        values["memory.inject"] = "words"
    if values.pop("sessions.wake_unattended", "") == "yes" and values.get("sessions.wake") != "no":
        values["sessions.wake"] = "always"
    hourly = values.get("sessions.wakes_per_hour")
    daily = values.get("sessions.wakes_per_day", _WAKES_PER_DAY)
    if isinstance(hourly, int) and isinstance(daily, int) and 24 * hourly < daily:
        values["sessions.wakes_per_day"] = 24 * hourly
    if values.get("memory.learn") == "with-guests":
        values["memory.learn"] = "yes"
    return values
