"""Find the files that an installed program needs, from the layout around it.

Links, `#!` lines and the `exec` lines of wrapper scripts lead from a directory on PATH to the
installations behind it. Of each installation, only the conventional places for code are listed: its
root may also hold a login, or be a project. No program is started and no tree is walked.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from pathlib import PurePath

from peer.sandbox.paths import has_prefix, read_text

_MAX_PROGRAMS = 1_000  # Per directory.
_MAX_SCRIPT_BYTES = 4_096
_MAX_LINKS = 20
# The neighbours of a `bin` directory that its programs load.
_PREFIX_PARTS = r"bin|lib|lib64|libexec|include|pyvenv\.cfg|gems|specifications|extensions|boot"
_CONDA_PARTS = r"share|ssl|go|opt|\w+-conda\w*-linux-gnu|compiler_compat"
_SHIM_PARTS = r"shims|bin|lib|libexec|versions?|installs|plugins|\w+env\.d"
_BUNDLED_PARTS = r"lib|libexec|share|.*\.(jar|dylib|so[.\d]*)"
# These mark Go and a JDK, which need their whole directory.
_SDK_MARKERS = ("src/runtime/proc.go", "lib/jvm.cfg", "jre/lib/rt.jar")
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

    def add_directory(self, directory: str) -> None:
        """Add a directory on PATH, and the installations of the programs in it."""
        resolved = os.path.realpath(directory)
        if self._is_system(directory) and self._is_system(resolved):
            return
        self.paths.append(directory)
        for spelling in (os.path.normpath(directory), resolved):
            self.add_neighbours(spelling)
        prefix, name = os.path.split(resolved)
        if name in ("shims", ".bin") or _is_environment(prefix):  # These are self-contained.
            return
        with suppress(OSError), os.scandir(resolved) as entries:
            for entry in islice(entries, _MAX_PROGRAMS):
                if os.access(entry, os.X_OK):
                    self.add_program(entry.path)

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
            elif _is_environment(prefix) or not self._is_in_project(directory):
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
        elif any(os.path.exists(f"{prefix}/{marker}") for marker in _SDK_MARKERS):
            self.paths.append(prefix)
        elif _is_environment(prefix):
            self._add_parts(prefix, _CONDA_PARTS)
        elif not self._is_in_project(prefix):
            # The rest of Maven's `conf` may hold passwords.
            self.paths += [f"{prefix}/share", f"{prefix}/conf/logging"]
        if match := _BASE_INTERPRETER.search(read_text(f"{prefix}/pyvenv.cfg")):
            self.add_neighbours(match[1])
            self.add_program(f"{prefix}/bin/python")

    def _add_parts(self, directory: str, pattern: str) -> None:
        with suppress(OSError):
            names = sorted(filter(re.compile(pattern).fullmatch, os.listdir(directory)))
            self.paths += [os.path.join(directory, name) for name in names]

    def _is_system(self, path: str) -> bool:
        return has_prefix(path, self._system) and not has_prefix(path, self._homes)

    def _is_shared(self, directory: str) -> bool:
        """Return whether a directory holds the data of many programs."""
        return directory in self._homes or os.path.basename(directory) == ".local"

    def _is_in_project(self, directory: str) -> bool:
        for parent in (PurePath(directory), *PurePath(directory).parents):
            if str(parent) in self._homes:
                break
            if os.path.lexists(parent / ".git"):
                return True
        return False


def _is_environment(prefix: str) -> bool:
    """Return whether a directory is a virtual environment of Python or conda."""
    return any(os.path.exists(f"{prefix}/{name}") for name in ("pyvenv.cfg", "conda-meta"))


def _follow_links(path: str) -> list[str]:
    """Return a path, the target of each link in turn, and the resolved path."""
    steps = [path]
    with suppress(OSError):
        while len(steps) < _MAX_LINKS:
            target = os.readlink(steps[-1])
            directory = os.path.realpath(os.path.dirname(steps[-1]))
            steps.append(os.path.normpath(os.path.join(directory, target)))
    return list(dict.fromkeys([*steps, os.path.realpath(path)]))
