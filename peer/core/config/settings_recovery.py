"""Best-effort handling of invalid settings.

If invalid settings abort a tick, the failure must still be logged and reported with whichever
settings remain readable. This module also detects misspelled `PEER_*` environment variables, which
nothing else would notice.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from peer.core.config import settings
from peer.core.config.settings import Settings, SettingValue
from peer.platform.encoding import open_text
from soma_protocol.errors import UsageError

MIN_SIMILARITY = 0.85  # A `difflib` ratio that allows one or two wrong letters.


def load_settings_leniently(folder: str, environment: Mapping[str, str]) -> Settings:
    """Load a peer's settings, using the default in place of each invalid value."""
    environment = settings.effective_environment(environment)
    valid_values: dict[str, SettingValue] = {}
    sections = _parse_toml_leniently(os.path.join(folder, settings.SETTINGS_FILE))
    for name in settings.list_setting_names():
        section, _, key = name.partition(".")
        values = sections.get(section)
        try:
            if isinstance(values, dict) and key in values:
                valid_values[name] = settings.validate_setting(name, values[key], name)
        except UsageError:
            pass  # The environment may supply a valid value.
        try:
            if (text := environment.get(settings.environment_name(name))) is not None:
                valid_values[name] = settings.parse_setting(name, text)
        except UsageError:
            continue
    return settings.build_settings(valid_values)


def _parse_toml_leniently(path: str) -> dict[str, Any]:
    """Parse a TOML file. If it is invalid, parse only the lines that are valid on their own."""
    import tomllib

    try:
        with open_text(path, errors="replace") as file:
            text = file.read()
    except OSError:
        return {}
    valid_lines = [line for line in text.split("\n") if _is_toml(line)]
    for candidate in (text, "\n".join(valid_lines)):
        try:
            return tomllib.loads(candidate)
        except tomllib.TOMLDecodeError:
            continue
    return {}


def _is_toml(line: str) -> bool:
    import tomllib

    try:
        tomllib.loads(line)
    except tomllib.TOMLDecodeError:
        return False
    return True


def find_mistyped_variables(environment: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return (variable, suggestion) for each `PEER_*` variable that looks like a typo."""
    from difflib import get_close_matches

    valid_names = [settings.environment_name(name) for name in settings.list_setting_names()]
    typos = []
    for name in sorted(environment):
        if name.startswith("PEER_") and name not in valid_names:
            typos += [
                (name, similar)
                for similar in get_close_matches(name, valid_names, 1, MIN_SIMILARITY)
            ]
    return typos
