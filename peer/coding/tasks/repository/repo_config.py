"""Read and validate `.peer.toml`, which tells how to set up and check a repository.

The file is read once, on the submitter, from the user's commit. The merge queue carries the values
from there, so a result that edits the file changes nothing until the user has merged it.
Unless the file sets `setup` or `check`, both are detected from the same commit.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.objects import list_tree, read_blob
from peer.coding.tasks.repository.config_rules import (
    CONFIG_FILE,
    MAX_ENTRY_CHARS,
    find_host_problem,
    find_port_problem,
)
from peer.coding.tasks.repository.detection import detect_in_commit
from peer.coding.tasks.wire.task_records import (
    MAX_CHECK_MINUTES,
    MAX_CONFIG_ENTRIES,
    RepositoryConfig,
)
from peer.home.config.toml_source import (
    FieldError,
    check_size,
    decode_source,
    locate_errors,
    parse_toml,
    suggest_key,
)
from soma_protocol.errors import UsageError
from soma_protocol.records import field_names, replace

MAX_CONFIG_BYTES = 16 * 1024


def read_repository_config(git: Git, commit: str) -> RepositoryConfig:
    """Return the `.peer.toml` of a commit, with the detected commands if it sets none.

    Raises:
        UsageError: The file is invalid. The message has the line and the reason.
        GitError: The commit cannot be read.
    """
    return build_repository_config(git, commit, _read_config_source(git, commit))


def _read_config_source(git: Git, commit: str) -> str:
    """Return the text of a commit's `.peer.toml`, or "" if it has none."""
    entries = list_tree(git, commit)
    file = entries.get(CONFIG_FILE)
    if file is None and not any(path.startswith(f"{CONFIG_FILE}/") for path in entries):
        return ""
    if file is None or not file.mode.startswith("100"):
        raise UsageError(f"{CONFIG_FILE} is a link or a directory; commit a regular file")
    check_size(CONFIG_FILE, file.size_bytes, MAX_CONFIG_BYTES)
    data = read_blob(git, file.object_id, MAX_CONFIG_BYTES)
    return decode_source(CONFIG_FILE, data.removesuffix(b"\n") + b"\n")


def sets_commands(source: str) -> bool:
    """Return whether a `.peer.toml` turns detection off by setting a command, even an empty one."""
    return bool(parse_toml(CONFIG_FILE, source).keys() & {"setup", "check"})


def build_repository_config(git: Git, commit: str, source: str) -> RepositoryConfig:
    """Return the configuration that a commit has with this text as its `.peer.toml`."""
    config = _parse_config(source)
    if not sets_commands(source):
        detection = detect_in_commit(git, commit)
        config = replace(
            config, setup=detection.setup, check=detection.check, detected=detection.tools
        )
    return config


def find_path_problem(path: object) -> str:
    """Return why a path cannot be copied into a checkout, or "" if it can."""
    if not isinstance(path, str) or not path.isprintable() or len(path) > MAX_ENTRY_CHARS:
        return f"use a quoted path of at most {MAX_ENTRY_CHARS} printable characters"
    components = path.removesuffix("/").lower().split("/")
    if re.search(r"^~|[\\:]", path) or {"", ".", "..", ".git"} & {*components}:
        return "use a path below the top of the repository, such as config/local.env"
    return "patterns are not supported; name each file or directory" if "*" in path else ""


_DERIVED_FIELDS = ("detected",)
_LIST_KEYS: dict[str, Callable[[object], str]] = {
    "copy": find_path_problem,
    "hosts": find_host_problem,
    "ports": find_port_problem,
}


def _parse_config(source: str) -> RepositoryConfig:
    values = parse_toml(CONFIG_FILE, source)
    for key, value in values.items():
        with locate_errors(CONFIG_FILE, source, key):
            _check_value(key, value)
    values |= {key: tuple(dict.fromkeys(values[key])) for key in _LIST_KEYS if key in values}
    return RepositoryConfig(**values)


def _check_value(key: str, value: Any) -> None:
    """Raise `FieldError` for a mistake. A model would make every task wait for pydantic."""
    known_keys = [name for name in field_names(RepositoryConfig) if name not in _DERIVED_FIELDS]
    if key not in known_keys:
        raise FieldError("unknown key", suggest_key(key, known_keys))
    if key == "timeout":
        if type(value) is not int or not 1 <= value <= MAX_CHECK_MINUTES:
            remedy = f"use 1 to {MAX_CHECK_MINUTES} minutes, without quotes"
            raise FieldError("the number is invalid", remedy)
    elif key not in _LIST_KEYS:
        if not isinstance(value, str):
            raise FieldError("the type is wrong", "write one shell command in quotes")
    elif not isinstance(value, list):
        raise FieldError("the type is wrong", "write a list in square brackets")
    elif len(value) > MAX_CONFIG_ENTRIES:
        raise FieldError(f"it has more than {MAX_CONFIG_ENTRIES} entries", "remove some")
    else:
        for index, entry in enumerate(value):
            if remedy := _LIST_KEYS[key](entry):
                raise FieldError(f"the entry {repr(entry)[:60]} is invalid", remedy, (index,))
