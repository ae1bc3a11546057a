"""Change `settings.toml` by key, preserving the user's comments and layout.

The settings themselves are defined in `peer.home.config.settings`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import Any

from peer.home.config import settings
from peer.home.config.setting_sections import SettingValue
from peer.home.config.settings import read_settings_text
from peer.home.lock import wait_for_lock
from peer.home.storage.paths import write_private
from peer.platform.shell import split_command
from soma_protocol.errors import UsageError


def save_setting(folder: str, name: str, value: SettingValue) -> str:
    """Write one setting to `settings.toml` and return the file's path.

    Args:
        folder: The peer's directory.
        name: The dotted name of the setting.
        value: The new value.
    """
    return update_settings(folder, {name: value})


def extend_setting(folder: str, name: str, entries: str) -> str:
    """Add entries to the sandbox's hosts or paths in `settings.toml`, and return the file's path.

    Raises:
        UsageError: The setting is another one, or the entries are invalid.
    """
    if name not in ("work.hosts", "work.read"):
        raise UsageError("--add works only for work.hosts and work.read; give the whole value")
    path = os.path.join(folder, settings.SETTINGS_FILE)
    current = str(settings.parse_settings_text(path, read_settings_text(path)).get(name, ""))
    try:
        if {*split_command(entries)} <= {*split_command(current)}:
            return path
    except ValueError as error:
        raise UsageError(f"{name} would have an open quote; close it") from error
    return save_setting(folder, name, settings.parse_setting(name, f"{current} {entries}".strip()))


def unset_setting(folder: str, name: str) -> str:
    """Remove a setting from `settings.toml`, restoring its default, and return the file's path."""
    return update_settings(folder, {name: None})


def update_settings(folder: str, changes: Mapping[str, SettingValue | None]) -> str:
    """Write settings to `settings.toml` and return its path.

    Args:
        folder: The peer's directory.
        changes: The new values by setting name. None removes a setting.

    Raises:
        UsageError: The file or a new value is invalid.
    """
    for name, value in changes.items():
        settings.get_definition(name)
        if isinstance(value, str) and re.search(r"[\x00-\x1f\x7f]", value):
            raise UsageError("a setting must be a single line without control characters")
    path = os.path.join(folder, settings.SETTINGS_FILE)
    # Without the lock, one of two concurrent edits would be lost.
    with wait_for_lock(folder, settings.SETTINGS_LOCK, lambda: None):
        old_text = read_settings_text(path)
        settings.parse_settings_text(path, old_text)
        new_text = _apply_changes(path, old_text, changes)
        settings.parse_settings_text(path, new_text)
        if new_text != old_text:
            write_private(path, new_text.encode())
    return path


def _remove_value(table: dict[str, Any], keys: Sequence[str]) -> bool:
    """Remove a nested value and any inner table left empty, and return whether it existed."""
    key, *inner_keys = keys
    if key not in table or (inner_keys and not _remove_value(table[key], inner_keys)):
        return False
    if not inner_keys or not table[key]:
        del table[key]
    return True


def _apply_changes(path: str, text: str, changes: Mapping[str, SettingValue | None]) -> str:
    from peer.home.config.toml_editor import TomlError, has_comments, parse_toml, update_toml

    try:
        sections = parse_toml(text)
        for name, value in changes.items():
            section, *inner_names, key = name.split(".")
            if value is not None:
                table = sections.setdefault(section, {})
                for inner_name in inner_names:
                    table = table.setdefault(inner_name, {})
                table[key] = value
                continue
            was_set = _remove_value(sections.get(section, {}), [*inner_names, key])
            if was_set and not sections[section] and not has_comments(text, section):
                del sections[section]
        return update_toml(text, sections)
    except TomlError as error:
        raise UsageError(f"{path} was not changed: {error}; edit it by hand") from error
