"""Keep an undo away from the files that a program is using (SNAPSHOT-8).

An undo replaces a file by another. A program that has the old one open would write on to a file
without a name, and its data would be lost.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Collection
from contextlib import suppress

from peer.agents.snapshots.scan import format_path
from peer.agents.snapshots.tracking import label_path
from peer.platform.drives import get_filesystem_type, is_network_filesystem
from peer.platform.open_files import find_program_using, probe_file
from peer.platform.untrusted_trees import open_parent
from soma_protocol.errors import SomaError


class UseCheck:
    """The check for one folder, whose `folder` is as in `label_path`."""

    def __init__(self, folder: str, directory: str) -> None:
        self._folder = folder
        self._directory = directory
        self._is_local = not is_network_filesystem(get_filesystem_type(directory))

    def require_unused(self, paths: Collection[str]) -> list[str]:
        """Raise `SomaError` if a path is in use. Return the files that cannot be fully checked."""
        root = os.path.realpath(self._directory)
        real_paths = {os.path.join(root, *path.split("/")): path for path in paths}
        if use := find_program_using(real_paths):
            raise self._build_error(real_paths[use[0]], use[1])
        return [label_path(self._folder, path) for path in sorted(paths) if not self.probe(path)]

    def probe(self, path: str) -> bool:
        """Raise `SomaError` if the system says that a file is open. Return whether it can tell."""
        is_open: bool | None = False
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            open_parent(self._directory, path) as (parent, name),
        ):
            if (status := parent.find_status(name)) and stat.S_ISREG(status.st_mode):
                is_open = probe_file(parent, name, is_local=self._is_local)
        if is_open:
            raise self._build_error(path, "another program")
        return is_open is not None

    def _build_error(self, path: str, program: str) -> SomaError:
        return SomaError(
            f"cannot undo while {format_path(program)} is using {label_path(self._folder, path)}",
            "close that program, repeat the undo, and then start the program again",
        )
