"""Locate the configuration files of agent programs, which environment variables can relocate."""

from __future__ import annotations

import os

from peer.storage.paths import expand_user_path
from soma_protocol.records import record


@record
class ConfigDirectory:
    """The configuration directory of an agent program.

    Attributes:
        default: The directory's path as the program's documentation gives it, such as `~/.codex`.
        variables: The environment variables that relocate it, by falling precedence. Each comes
            with the directory's path relative to the variable's value.
    """

    default: str
    variables: tuple[tuple[str, str], ...] = ()

    def read_variables(self) -> dict[str, str]:
        """Return the relocating variables that are set, with absolute paths as their values."""
        return {
            name: os.path.abspath(os.environ[name])
            for name, _ in self.variables
            if os.environ.get(name)
        }

    def resolve(self, file: str = "") -> str:
        """Return the absolute path of the directory, or of one of the program's files.

        Args:
            file: The file's default path. A file beside the default directory, such as
                `~/.claude.json`, moves into a relocated one.
        """
        file = file or self.default
        path = expand_user_path(file)
        for variable, subdirectory in self.variables:
            if value := os.environ.get(variable):
                relative_path = os.path.relpath(file, self.default).removeprefix(f"..{os.sep}")
                path = os.path.abspath(os.path.join(value, subdirectory, relative_path))
                break
        # opencode accepts both extensions, and the user should not end up with two files.
        if path.endswith("opencode.json") and not os.path.exists(path):
            return f"{path}c" if os.path.exists(f"{path}c") else path
        return path
