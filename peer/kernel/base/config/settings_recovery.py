"""Detect misspelled `PEER_*` environment variables, which nothing else would notice."""

from __future__ import annotations

from collections.abc import Mapping

from peer.kernel.base.config import settings

MIN_SIMILARITY = 0.85  # A `difflib` ratio that allows one or two wrong letters.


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
