"""Carry the user's mirrors for Cargo, Maven and Bundler into a sandbox, without credentials.

Unlike the tools in `indexes`, these take a mirror only from a file. The user's files may hold
tokens, so the sandbox gets new ones that have nothing but the addresses.
"""

from __future__ import annotations

import json
import os
import re
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from html import escape
from xml.etree import ElementTree

from peer.engines.sandbox.indexes import select_location
from peer.engines.sandbox.paths import read_text

_BUNDLER_MIRROR = re.compile(r"""^(BUNDLE_MIRROR__[^\s@]+): ["']?([^\s"']+)""", re.MULTILINE)


class Mirrors:
    """The mirrors in the user's configuration files.

    Args:
        environment: The worker's environment.
        local_hosts: As for `indexes.select_location`.

    Attributes:
        locations: Their URLs and directories, by the name of the registry.
        files: The settings of Cargo and Bundler, by path relative to HOME.
        maven: The `mirror` elements for Maven's settings.
    """

    def __init__(
        self, environment: Mapping[str, str], local_hosts: Sequence[str] | None = None
    ) -> None:
        self._local_hosts = local_hosts
        self.locations: dict[str, list[str]] = {}
        home = environment.get("HOME", "")
        cargo_home = environment.get("CARGO_HOME") or os.path.join(home, ".cargo")
        self.files = {
            ".cargo/config.toml": self._read_cargo(cargo_home),
            ".bundle/config": self._read_bundler(os.path.join(home, ".bundle", "config")),
        }
        self.maven = self._read_maven(os.path.join(home, ".m2", "settings.xml"))

    def _add_location(self, registry: str, text: str) -> str:
        if location := select_location(text, self._local_hosts):
            self.locations.setdefault(registry, []).append(location)
        return location

    def _read_cargo(self, directory: str) -> str:
        text = read_text(f"{directory}/config") or read_text(f"{directory}/config.toml")
        # Cargo itself reports a file with invalid syntax or types.
        with suppress(tomllib.TOMLDecodeError, AttributeError, KeyError, TypeError):
            settings = tomllib.loads(text)
            name = settings["source"]["crates-io"]["replace-with"]
            source = settings["source"].get(name) or {
                "registry": settings["registries"][name]["index"]
            }
            for key in ("registry", "local-registry", "directory"):
                _, scheme, address = source.get(key, "").rpartition("sparse+")
                if location := self._add_location("crates", address):
                    return (
                        '[source.crates-io]\nreplace-with = "user-mirror"\n'
                        f"[source.user-mirror]\n{key} = {json.dumps(scheme + location)}\n"
                    )
        return ""

    def _read_bundler(self, path: str) -> str:
        return "".join(
            f'{key}: "{location}"\n'
            for key, address in _BUNDLER_MIRROR.findall(read_text(path))
            if (location := self._add_location("rubygems", address))
        )

    def _read_maven(self, path: str) -> str:
        elements = []
        with suppress(ElementTree.ParseError):
            for mirror in ElementTree.fromstring(read_text(path)).iterfind("{*}mirrors/{*}mirror"):
                name, scope, address = (
                    mirror.findtext(f"{{*}}{tag}", "").strip() for tag in ("id", "mirrorOf", "url")
                )
                if location := self._add_location("maven", address):
                    elements.append(
                        f"<mirror><id>{escape(name or 'mirror')}</id><url>{escape(location)}</url>"
                        f"<mirrorOf>{escape(scope)}</mirrorOf></mirror>"
                    )
        return "".join(elements)
