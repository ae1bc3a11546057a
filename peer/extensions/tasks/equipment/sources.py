"""The places from which personal equipment is read: the user's home, or a received archive.

A path has forward slashes, and starts with `~/` or is absolute.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress

from peer.extensions.engines.catalog import list_programs
from peer.extensions.engines.sandbox.credentials import CREDENTIAL_PATHS
from peer.extensions.engines.sandbox.paths import has_prefix
from peer.extensions.tasks.git.file_sources import Source, SourceFile, index_directories

_DOCUMENTS = (".md", ".mdc", ".mdx", ".markdown")


class HomeSource(Source):
    """The user's own files. Their links are followed, because dotfile managers create links."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._locations = {}
        self._credentials = [
            os.path.realpath(os.path.expanduser(f"~/{name}")) for name in CREDENTIAL_PATHS
        ]
        for program in list_programs():
            directory, variable = program.personal_directory
            if value := environment.get(variable):
                suffix = program.login_path_variables[variable]
                self._locations[f"{directory}/"] = os.path.join(value, suffix)

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory, except hidden ones such as `.env`."""
        with suppress(OSError):
            return sorted(name for name in os.listdir(self._locate(path)) if name[0] != ".")
        return []

    def find_file(self, path: str) -> SourceFile | None:
        """Return a file under the given path, unless it is known to hold credentials."""
        with suppress(OSError, ValueError):
            status = os.stat(self._locate(path))
            if has_prefix(os.path.realpath(self._locate(path)), self._credentials):
                return None
            if stat.S_ISREG(status.st_mode) and os.access(self._locate(path), os.R_OK):
                return SourceFile(path, status.st_size, bool(status.st_mode & stat.S_IXUSR))
        return None

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of files."""
        contents = []
        for file in files:
            with open(self._locate(file.path), "rb") as stream:
                contents.append(stream.read(file.size_bytes))
        return contents

    def is_unreachable(self, path: str, folder: str = "") -> bool:
        """Return whether a path is unreadable, or is a link that may lead to a secret."""
        location = self._locate(path)
        if folder:  # A downloaded skill could have a link to the user's keys.
            top = os.path.join(os.path.realpath(self._locate(folder)), "")
            if not os.path.realpath(location).startswith(top):
                return True
        elif path.endswith(".md") and not os.path.realpath(location).lower().endswith(_DOCUMENTS):
            return True
        return os.path.lexists(location) and not os.access(location, os.R_OK)

    def _locate(self, path: str) -> str:
        for prefix, directory in self._locations.items():
            if path.startswith(prefix):
                return os.path.join(directory, path.removeprefix(prefix))
        return os.path.expanduser(path)


class ArchiveSource(Source):
    """The files that another peer has read from its `HomeSource`. Their names are untrusted."""

    def __init__(self, members: Mapping[str, bytes]) -> None:
        self._members = members
        self._directories = index_directories(members)

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory."""
        return sorted(self._directories.get(path, ()))

    def find_file(self, path: str) -> SourceFile | None:
        """Return a member. A script is executable."""
        content = self._members.get(path)
        return None if content is None else SourceFile(path, len(content), content[:2] == b"#!")

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of members."""
        return [self._members[file.path] for file in files]
