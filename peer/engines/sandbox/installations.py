"""Find the files that an installed program needs, from the layout around it.

Links, `#!` lines and the `exec` lines of wrapper scripts lead from a directory on PATH to the
installations behind it. Of each installation, only the conventional places for code are listed: its
root may also hold a login. Of a project, only the programs themselves are listed. No program is
started and no tree is walked.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import islice

from peer.engines.sandbox.paths import has_prefix, match_paths, read_text
from peer.engines.sandbox.projects import (
    is_environment,
    is_in_repository,
    is_project_source,
    is_sdk,
    is_shared,
)

_MAX_PROGRAMS = 1_000  # Per directory.
_MAX_SCRIPT_BYTES = 4_096
_MAX_LINKS = 20
# The neighbours of a `bin` directory that its programs load.
_PREFIX_PARTS = r"bin|lib|lib64|libexec|include|pyvenv\.cfg|gems|specifications|extensions|boot"
_CONDA_PARTS = r"share|ssl|go|opt|\w+-conda\w*-linux-gnu|compiler_compat"
_SHIM_PARTS = r"shims|bin|lib|libexec|versions?|installs|plugins|\w+env\.d"
_BUNDLED_PARTS = r"lib|libexec|share|.*\.(jar|dylib|so[.\d]*)"
# A script, ELF, or the undecodable start of Mach-O. Some drives mark every file as executable.
_PROGRAM_STARTS = ("#!", "\x7fELF", "\ufffd")
_DISTRIBUTION_PROGRAMS = ("/usr/bin", "/usr/sbin", "/bin", "/sbin", "/nix/store")
_BASE_INTERPRETER = re.compile(r"^home\s*=\s*(.+?)\s*$", re.MULTILINE)
# pip writes the last form if the interpreter's path is long or has a space.
_START_LINE = re.compile(r"^(?:#!|[ \t]*exec |'''exec' )(.*)", re.MULTILINE)
_WORD = re.compile(r""""([^"]*)"|'([^']*)'|(\S+)""")
_HOME_PREFIX = re.compile(r"^(\$HOME|\$\{HOME\}|~)(?=/)")


class Installations:
    """The paths behind a set of programs. The caller must remove private directories from them.

    Args:
        home: The user's home directory.
        system: The directories that are readable anyway, and are therefore not examined.

    Attributes:
        paths: The paths found so far. Some may not exist.
        home_paths: Those that a script expects to find through `$HOME`.
    """

    def __init__(self, home: str, system: Sequence[str]) -> None:
        self.paths: list[str] = []
        self.home_paths: list[str] = []
        self._homes = (os.path.normpath(home), os.path.realpath(home))
        self._system = system
        self._visited: set[str] = set()
        self._is_in_project = cache(partial(is_project_source, home=home))
        self._is_in_repository = cache(partial(is_in_repository, home=home))
        self._is_shared = partial(is_shared, home=home)

    def add_directory(self, directory: str) -> None:
        """Add a directory on PATH, and the installations of the programs in it."""
        resolved = os.path.realpath(directory)
        if self._is_system(directory) and self._is_system(resolved):
            self._add_links_into_projects(resolved)
            return
        prefix, name = os.path.split(resolved)
        # pnpm keeps the packages of all projects next to its programs.
        is_whole = not (
            self._is_in_project(resolved) or self._is_shared(resolved) or name == "pnpm"
        )
        if is_whole:
            self.paths.append(directory)
        for spelling in (os.path.normpath(directory), resolved):
            self.add_neighbours(spelling)
        if is_whole and (name in ("shims", ".bin") or is_environment(prefix)):
            return  # These are self-contained.
        for path in _list_executables(resolved if is_whole else os.path.normpath(directory)):
            if is_whole or read_text(path, 4).startswith(_PROGRAM_STARTS):
                self.add_program(path)

    def _add_links_into_projects(self, directory: str) -> None:
        """Add the programs of hidden projects in the system's directories, such as `/opt`."""
        if not has_prefix(directory, _DISTRIBUTION_PROGRAMS):
            for path in filter(os.path.islink, _list_executables(directory)):
                target = os.path.realpath(path)
                if has_prefix(target, self._system) and not self._is_system(target):
                    self.add_program(path)

    def add_program(self, path: str) -> None:
        """Add a program or script, the links that lead to it, its libraries and its interpreter."""
        if path in self._visited or not os.path.isfile(path):
            return
        self._visited.add(path)
        for step in _follow_links(path):
            directory = os.path.dirname(step)
            if directory in self.paths or self._is_system(step):
                continue
            self.paths.append(step)
            prefix, name = os.path.split(directory)
            modules, separator, _ = step.partition("/node_modules/")
            if separator:
                self.paths.append(f"{modules}/node_modules")
            elif is_environment(prefix) or not self._is_in_project(directory):
                self.add_neighbours(directory)
                if name != "bin" and not self._is_shared(directory):
                    self._add_parts(directory, _BUNDLED_PARTS)
        self._add_started_programs(path)

    def _add_started_programs(self, script: str) -> None:
        text = read_text(script, _MAX_SCRIPT_BYTES)
        for line in _START_LINE.findall(text) if text.startswith("#!") else ():
            # Later arguments are data, such as a key or a document.
            for word in map("".join, _WORD.findall(line)[:3]):
                path = _HOME_PREFIX.sub(lambda _: self._homes[0], word)
                is_code = os.access(path, os.X_OK) or path.endswith((".jar", ".js", ".py", ".rb"))
                if os.path.isabs(path) and is_code and not self._is_system(path):
                    known_count = len(self.paths)
                    self.add_program(os.path.normpath(path))
                    if path != word:
                        self.home_paths += [path, *self.paths[known_count:]]

    def add_neighbours(self, directory: str) -> None:
        """Add the directories that go with a directory of programs, as `lib` does with `bin`."""
        if directory in self._visited or self._is_system(directory):
            return
        self._visited.add(directory)
        prefix, name = os.path.split(directory)
        if name == "shims":
            self._add_parts(prefix, _SHIM_PARTS)
        elif name == ".bin" and os.path.basename(prefix) == "node_modules":
            self.paths.append(prefix)
        elif name in ("bin", "condabin"):
            self._add_prefix(prefix)

    def _add_prefix(self, prefix: str) -> None:
        self._add_parts(prefix, _PREFIX_PARTS)
        if self._is_shared(prefix):
            self._add_parts(f"{prefix}/share", r"cmake-[\d.]+|perl5?|aclocal.*|auto(conf|make).*")
        elif is_sdk(prefix):
            self.paths.append(prefix)
        elif is_environment(prefix):
            self._add_parts(prefix, _CONDA_PARTS)
            # These are all that is left of an environment at the top of a project.
            self.paths += match_paths(prefix, "lib*/python*/site-packages")
        elif not self._is_in_project(prefix):
            # The rest of Maven's `conf` may hold passwords.
            self._add_parts(f"{prefix}/conf", "logging")
            self._add_parts(prefix, "share")
        if match := _BASE_INTERPRETER.search(read_text(f"{prefix}/pyvenv.cfg")):
            self.add_neighbours(match[1])
            self.add_program(f"{prefix}/bin/python")

    def _add_parts(self, directory: str, pattern: str) -> None:
        with suppress(OSError):
            names = sorted(filter(re.compile(pattern).fullmatch, os.listdir(directory)))
            paths = [os.path.join(directory, name) for name in names]
            self.paths += [
                path for path in paths if not (os.path.isdir(path) and self._is_in_project(path))
            ]

    def _is_system(self, path: str) -> bool:
        return (
            has_prefix(path, self._system)
            and not has_prefix(path, self._homes)
            and not self._is_in_repository(path if os.path.isdir(path) else os.path.dirname(path))
        )


def _list_executables(directory: str) -> list[str]:
    with suppress(OSError), os.scandir(directory) as entries:
        return [
            entry.path
            for entry in islice(entries, _MAX_PROGRAMS)
            if os.access(entry, os.X_OK) and not entry.name.startswith(".")
        ]
    return []


def _follow_links(path: str) -> list[str]:
    """Return a path, the target of each link in turn, and the resolved path."""
    steps = [path]
    with suppress(OSError):
        while len(steps) < _MAX_LINKS:
            target = os.readlink(steps[-1])
            directory = os.path.realpath(os.path.dirname(steps[-1]))
            steps.append(os.path.normpath(os.path.join(directory, target)))
    return list(dict.fromkeys([*steps, os.path.realpath(path)]))
