"""Find the settings and projects inside the directories that a sandbox can read.

Package managers keep "global" settings in their installations, as in `etc/npmrc` of each Node.js
version. Those in the user's toolchains are hidden by name. The system's settings, and files that a
tool needs, are hidden only if they seem to hold a login.

The search runs for every sandbox, so it is shallow, follows no links and skips libraries.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import filterfalse

from peer.engines.sandbox.paths import has_prefix, match_paths, read_text
from peer.engines.sandbox.projects import (
    REPOSITORY_MARKERS,
    is_project_source,
    is_shared,
)

_SYSTEM_ROOTS = (
    "/etc",
    "/opt",
    "/usr/etc",
    "/usr/lib/node_modules",
    "/usr/local",
    "/usr/local/src",
    "/usr/src",
    "/home/linuxbrew/.linuxbrew",
)
_MAX_DEPTH = 5
_MAX_DIRECTORIES = 2_000  # Per root.
_SETTINGS = re.compile(
    r"""\.?(npmrc|yarnrc(\.yml)?|gemrc|condarc|mambarc|pypirc|netrc|bunfig\.toml)|pip\.(conf|ini)
    |\.env(rc|\..+)?|\.git-credentials|\.?(credentials|secrets?|tokens?)(\.(toml|json|ya?ml|txt))?
    |auth\.(toml|json|conf)|(pre|post)activate|jmxremote\.password""",
    re.VERBOSE,
)
_NEEDED_SETTINGS = re.compile(
    r"""activate|environment|gitconfig|settings\.xml|uv\.toml|config\.(toml|json|ya?ml)|.+\.env
    |(gradle|net)\.properties|.+\.gradle(\.kts)?|Renviron\.site|(?i:nuget\.config)""",
    re.VERBOSE,
)
_SETTINGS_VARIABLES = (
    "NETRC",
    "NPM_CONFIG_GLOBALCONFIG",
    "NPM_CONFIG_USERCONFIG",
    "PIP_CONFIG_FILE",
    "UV_CONFIG_FILE",
)
# The search skips these directories, but still checks the listed settings files in them.
_NESTED_SETTINGS = {
    "lib": ("node_modules/npm/npmrc",),
    "node_modules": ("npm/npmrc",),
    "conda-meta": ("state",),
    ".bundle": ("config",),
    ".git": ("config",),
}
# Bundlers keep compiled sources of the project there.
_BUILD_CACHES = (".cache", ".vite", ".vite-temp", ".prisma", ".tmp")
_PACKAGES = re.compile(r"node_modules|site-packages|gems|python[\d.]+t?|\.git|conda-meta")
_LIBRARIES = re.compile(r"lib(32|64)?|include|share|src|pkgs?|tests?|docs?|man|Cellar|Library")
_PARTS_WITH_SETTINGS = re.compile(r"bin|etc|conf|init\.d|envs|versions|installs|candidates|rubies")
# Maven, Gradle, uv and Yarn fail on an unreadable file, so its directory is replaced.
_REPLACED_DIRECTORIES = ("conf", "etc", "maven", "init.d", "uv")
_LOGIN = re.compile(
    r"""://(?!git@)[^/\s@]+@|\blogin\s+\S+\s+password\b|<httpHeaders>|extraheader
    |(token|passw(or)?d|passphrase|secret|_auth|authident|authorization|(api|_)key)["']?
    [ \t]*([=:>]|value=)""",
    re.VERBOSE | re.IGNORECASE,
)
_XML_COMMENT = re.compile(r"<!--.*?-->", re.DOTALL)


class Exclusions:
    """The resolved paths to hide in the system's directories and in the user's toolchains.

    Args:
        tool_paths: The readable paths of the toolchains.
        system: The system's directories.
        environment: The user's environment.

    Attributes:
        settings: Files and directories of settings.
        projects: Checkouts of projects, and their build caches.
        kept: Paths inside `settings` that stay readable.
    """

    def __init__(
        self, tool_paths: Iterable[str], system: Iterable[str], environment: Mapping[str, str]
    ) -> None:
        self.settings: list[str] = []
        self.projects: list[str] = []
        self._home = os.path.realpath(environment.get("HOME") or "/")
        self._system = [*map(os.path.realpath, system)]
        self._replaced: set[str] = set()
        for root in dict.fromkeys(map(os.path.realpath, (*_SYSTEM_ROOTS, *tool_paths))):
            self._search(root)
        self._add_logins(environment.get(name, "") for name in _SETTINGS_VARIABLES)
        self.kept = [
            path
            for directory in sorted(self._replaced)
            for path in match_paths(directory, "*")
            if path not in self.settings and not os.path.islink(path)
        ]
        self.settings += sorted(self._replaced)

    def _search(self, root: str) -> None:
        name = os.path.basename(root)
        self._add_logins(match_paths(root, *_NESTED_SETTINGS.get(name, ())))
        if name == "node_modules":
            self.projects += filterfalse(os.path.islink, match_paths(root, *_BUILD_CACHES))
        if _PACKAGES.fullmatch(name):
            return
        pending = deque([(root, 1 if _LIBRARIES.fullmatch(name) else _MAX_DEPTH)])
        for _ in range(_MAX_DIRECTORIES):
            if not pending:
                break
            directory, levels = pending.popleft()
            with suppress(OSError):
                children = self._examine(directory)
                pending += [(child, levels - 1) for child in children if levels]

    def _examine(self, directory: str) -> list[str]:
        """Record the private entries of a directory, and return the subdirectories to search."""
        with os.scandir(directory) as iterator:
            entries = {entry.name: entry for entry in iterator}
        if entries.keys() & REPOSITORY_MARKERS and is_project_source(directory, self._home):
            self.projects.append(directory)
            return []
        is_own = has_prefix(directory, [self._home]) or not has_prefix(directory, self._system)
        is_installation = "bin" in entries and not is_shared(directory, self._home)
        children = []
        for name, entry in entries.items():
            if name in _NESTED_SETTINGS:
                self._add_logins(match_paths(entry.path, *_NESTED_SETTINGS[name]))
            if not entry.is_dir(follow_symlinks=False):
                self._examine_file(entry, is_own=is_own)
            elif is_own and name == "etc" and "/plugins/" not in directory:
                self.settings.append(entry.path)  # In a plugin, it holds the hooks.
            elif _is_searched(name, is_installation=is_installation) and entry.path != self._home:
                children.append(entry.path)
        return sorted(children)

    def _examine_file(self, entry: os.DirEntry[str], *, is_own: bool) -> None:
        is_settings = _SETTINGS.fullmatch(entry.name)
        if is_settings and is_own and entry.is_file():
            self._add_file(entry.path)
        elif is_settings or _NEEDED_SETTINGS.fullmatch(entry.name):
            self._add_logins([entry.path])

    def _add_logins(self, paths: Iterable[str]) -> None:
        for path in paths:
            # Maven's default settings have example passwords in comments.
            if _LOGIN.search(_XML_COMMENT.sub("", read_text(path))):
                self._add_file(path)

    def _add_file(self, path: str) -> None:
        self.settings.append(os.path.realpath(path))
        directory = os.path.dirname(self.settings[-1])
        if os.path.basename(directory) in _REPLACED_DIRECTORIES and directory not in self._system:
            self._replaced.add(directory)


def _is_searched(name: str, *, is_installation: bool) -> bool:
    if is_installation:
        return bool(_PARTS_WITH_SETTINGS.fullmatch(name))
    return not (_PACKAGES.fullmatch(name) or _LIBRARIES.fullmatch(name))
