"""Read, edit and replace the configuration files of agent programs.

A file's extension selects JSON or TOML, and empty text stands for a missing file. TOML keeps its
layout and comments. JSON is written again with its indentation, so a JSON file with comments is
read but never changed.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.engines.json_fields import Json, get_field
from peer.engines.jsonc import parse_json
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.files import replace_file
from soma_protocol.errors import SomaError


class ConfigFileError(SomaError):
    """An agent program's configuration file cannot be read or changed."""


def invalid_file_error(file: str, problem: str) -> ConfigFileError:
    """Return the error for a file that cannot be edited."""
    return ConfigFileError(f"{file} was not changed: {problem}", "correct the file and try again")


def read_config_file(path: str) -> str:
    """Return the text of a file, or "" if it is missing. Raise ConfigFileError if unreadable."""
    try:
        return Path(path).read_bytes().decode()
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeError) as error:
        raise invalid_file_error(path, f"it cannot be read as UTF-8 text ({error})") from error


def parse_config(text: str, file: str) -> Json:
    """Return the values of a JSON or TOML document, or raise ConfigFileError."""
    try:
        if not file.endswith(".toml"):
            return parse_json(text)
        from peer.home.config.toml_editor import parse_toml

        return parse_toml(text)
    except ValueError as error:
        raise invalid_file_error(file, str(error)) from error


def read_setting(path: str, keys: Sequence[str]) -> Any:
    """Return a value from a file, or None if it is not set. Raise ConfigFileError if invalid."""
    return get_field(parse_config(read_config_file(path), path), *keys)


def edit_object(text: str, file: str, path: Sequence[str], change: Callable[[Json], None]) -> str:
    """Return a JSON or TOML document after changing one of its objects.

    Args:
        text: The document. It is returned unchanged if `change` changes nothing.
        file: The file name.
        path: The keys that lead to the object. Missing objects are created, and objects that the
            change leaves empty are removed.
        change: A function that modifies the object in place.

    Raises:
        ConfigFileError: The document cannot be parsed or edited, or the path leads to another type.
    """
    objects: list[Any] = [parse_config(text, file)]
    for key in path:
        objects.append(objects[-1].setdefault(key, {}))
        if not isinstance(objects[-1], dict):
            raise invalid_file_error(file, f"{'.'.join(path)} has the wrong type")
    original = repr(objects[-1])
    change(objects[-1])
    if repr(objects[-1]) == original:
        return text
    for parent, key in reversed(list(zip(objects, path, strict=False))):
        if not parent[key]:
            del parent[key]
    from peer.home.config.toml_editor import update_toml

    try:
        return (update_toml if file.endswith(".toml") else _update_json)(text, objects[0])
    except ValueError as error:
        raise invalid_file_error(file, str(error)) from error


def _update_json(text: str, values: Json) -> str:
    """Serialize values with the indentation and the line ends of an earlier text."""
    parse_json(text, is_strict=True)
    indent = re.search(r'\n([ \t]+)"', text)
    updated = json.dumps(values, indent=indent[1] if indent else 2, ensure_ascii=False)
    if not text.endswith("}"):
        updated += "\n"
    # Only an escape sequence can represent half of a surrogate pair.
    updated = updated.encode(errors="backslashreplace").decode()
    return updated.replace("\n", "\r\n") if "\r\n" in text else updated


def check_writable(path: str) -> None:
    """Raise ConfigFileError if a file, or the directory for a new one, is read-only."""
    target = Path(path).resolve()
    existing = next(filter(Path.exists, (target, *target.parents)))
    if not os.access(existing, os.W_OK) or not existing.stat().st_mode & 0o222:
        raise ConfigFileError(
            f"{path} cannot be changed because {existing} is read-only",
            "make it writable and try again",
        )


def write_config_file(path: str, expected: str, text: str) -> None:
    """Replace a file, keeping its mode, owner and links. A file that becomes empty is deleted.

    Where a rename cannot do that, as for a bind mount, the file is overwritten in place. Its
    complete text then stays beside it until that has succeeded.

    Raises:
        ConfigFileError: The file no longer has the `expected` text, or cannot be written.
        HomeError: No file can be created beside it.
    """
    target = os.path.realpath(path)
    temporary = f"{target}.peer-new"
    make_private_folder(os.path.dirname(target))
    write_private(temporary, text.encode())
    # Agent programs take no common lock, so the comparison is made as late as possible.
    if read_config_file(target) != expected:
        os.unlink(temporary)
        raise ConfigFileError(f"another program has just changed {path}", "try again")
    try:
        if not _try_rename(temporary, target):
            shutil.copyfile(temporary, target)
            os.unlink(temporary)
    except OSError as error:
        raise ConfigFileError(
            f"cannot write {path} ({error.strerror})", f"copy {temporary} over it, and try again"
        ) from error
    if text.strip() in ("", "{}") and not os.path.islink(path):
        with suppress(OSError):
            os.unlink(path)


def _try_rename(temporary: str, target: str) -> bool:
    """Rename a file over another, or return False if that fails or would lose a link or owner."""
    with suppress(OSError):
        if os.path.exists(target):
            old, new = os.stat(target), os.stat(temporary)
            if (old.st_nlink, old.st_uid, old.st_gid) != (1, new.st_uid, new.st_gid):
                return False
            shutil.copystat(target, temporary)
            os.utime(temporary)  # Programs notice a change by the modification time.
        replace_file(temporary, target)
        return True
    return False
