"""Write and read the files below a directory, as texts by path."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path


def write_files(directory: Path, files: Mapping[str, str | None]) -> None:
    """Write files with their parents, and delete those whose text is None."""
    for name, text in files.items():
        path = directory / name
        if text is None:
            path.unlink()
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())


def read_files(directory: Path) -> dict[str, str]:
    """Return the regular files."""
    return {
        path.relative_to(directory).as_posix(): path.read_bytes().decode()
        for path in directory.rglob("*")
        if path.is_file() and not path.is_symlink()
    }
