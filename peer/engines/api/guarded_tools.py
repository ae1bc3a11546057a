"""The file tools for an agent that has neither a sandbox nor a shell.

They read only the working directory, the inputs and the granted folders, write only the working
directory, and follow no links. Without a shell, no process of the agent can change a path while it
is listed.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import PurePath
from typing import IO

from peer.platform.untrusted_files import open_untrusted_file, write_untrusted_file
from peer.platform.workspace_tools import ToolError, WorkspaceTools, serve_requests
from soma_protocol.errors import UsageError


class GuardedTools(WorkspaceTools):
    """File tools that are confined to a working directory, and some that they only read."""

    def __init__(self, directory: str, *readable: str) -> None:
        super().__init__("")
        self._directory = directory
        self._readable = readable

    def _find_root(self, path: str) -> str:
        return next(filter(PurePath(path).is_relative_to, self._readable), self._directory)

    def _find_files(self, path: str, glob: str) -> Iterator[str]:
        root = os.path.realpath(self._find_root(path))
        if not PurePath(os.path.realpath(path or ".")).is_relative_to(root):
            raise ToolError(f"{path} is outside the working directory and the readable folders")
        return super()._find_files(path, glob)

    def _open_file(self, path: str) -> IO[bytes]:
        try:
            return open_untrusted_file(self._find_root(path), path)
        except UsageError as error:
            raise ToolError(str(error)) from error

    def _write_content(self, path: str, content: bytes) -> None:
        relative = path.removeprefix(self._directory)
        # Git runs the commands that its own files name. Windows has several spellings of `.git`.
        names = [part.partition(":")[0].rstrip(". ").lower() for part in PurePath(relative).parts]
        if {".git", "git~1"} & {"".join(filter(str.isascii, name)) for name in names}:
            raise ToolError(f"{path} belongs to git and cannot be changed")
        mode = 0o666
        with suppress(ToolError), self._open_file(path) as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
        try:
            write_untrusted_file(self._directory, path, content, mode)
        except UsageError as error:
            raise ToolError(str(error)) from error


if __name__ == "__main__":
    serve_requests(GuardedTools(*sys.argv[1:]))
