"""Read and write the configuration files of agent programs byte for byte."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path


def read_files(folder: Path) -> dict[str, bytes]:
    """Return the content of all files below a directory, except systemd units."""
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_file() and "systemd" not in path.parts
    }


def write_file(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode())


def write_files(directory: Path, files: Mapping[str, object]) -> None:
    """Write files by relative path. Content that is not a string is encoded as JSON."""
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(content if isinstance(content, str) else json.dumps(content))
