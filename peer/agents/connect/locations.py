"""Locate the configuration files of agent programs, which environment variables can relocate."""

from __future__ import annotations

import hashlib
import os

from peer.storage.paths import expand_user_path
from soma_protocol.records import record


@record
class ConfigDirectory:
    """The configuration directory of an agent program.

    Attributes:
        default: The directory's path as the program's documentation gives it, such as `~/.codex`.
        variable: The environment variable that relocates it, if there is one.
        subdirectory: The directory's path relative to the value of that variable.
        accepts_jsonc: Whether the program reads `NAME.jsonc` as well as `NAME.json`.
    """

    default: str
    variable: str = ""
    subdirectory: str = ""
    accepts_jsonc: bool = False

    def read_variables(self) -> dict[str, str]:
        """Return the relocating variable with an absolute path as its value, if it is set."""
        value = os.environ.get(self.variable)
        return {self.variable: os.path.abspath(value)} if value else {}

    def resolve(self, file: str = "") -> str:
        """Return the absolute path of the directory, or of one of the program's files.

        Args:
            file: The file's default path. A file beside the default directory, such as
                `~/.claude.json`, moves into a relocated one.
        """
        file = file or self.default
        if base := os.environ.get(self.variable):
            relative_path = os.path.relpath(file, self.default).removeprefix(f"..{os.sep}")
            path = os.path.abspath(os.path.join(base, self.subdirectory, relative_path))
        else:
            path = expand_user_path(file)
        # The user should not end up with two files.
        if self.accepts_jsonc and path.endswith(".json") and not os.path.exists(path):
            return f"{path}c" if os.path.exists(f"{path}c") else path
        return path

    def hash_path(self) -> str:
        """Return eight hexadecimal digits that identify the directory's current location."""
        return hashlib.sha256(os.fsencode(self.resolve())).hexdigest()[:8]
