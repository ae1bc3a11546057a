"""The point `secrets`: functions that name a variable or file to hide from agents."""

from __future__ import annotations

from collections.abc import Callable

from peer.home.config.settings import Settings
from peer.home.extension_points import ExtensionPoint

_SECRETS = ExtensionPoint[Callable[[Settings], str]]("secrets")


def list_secret_sources(settings: Settings) -> list[str]:
    """Return the names of the variables, and the paths, from which extensions read secrets."""
    return [get_source(settings) for get_source in _SECRETS.load_all()]
