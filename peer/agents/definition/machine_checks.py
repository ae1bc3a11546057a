"""Check a configuration against this machine: its files, its engines and its other agents.

Only new values are checked, so that a budget can be raised while an engine or a folder is missing.
Each error is a `FieldError` with the key at fault.
"""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Iterable
from pathlib import PurePath

from peer.agents.definition import paths
from peer.agents.definition.config import AgentConfig, Routine
from peer.agents.definition.declaration import KEY_FIELDS, AgentRequest, split_function
from peer.agents.definition.directory import read_answer_file
from peer.home.config.toml_source import locate_field
from soma_protocol.errors import UsageError
from soma_protocol.records import replace


def resolve_config(config: AgentConfig, request: AgentRequest) -> AgentConfig:
    """Return a file's configuration with resolved paths that are safe, but need not exist."""
    directory = request.directory
    with locate_field("answer_files"):
        answer_files = resolve_answer_files(config.answer_files, directory)
    with locate_field("repos"):
        repositories = [paths.resolve_path(text, directory) for text in config.repositories]
    routines = []
    for routine in config.routines:
        with locate_field("routines", routine.name):
            routines.append(resolve_routine(routine, request))
    known = request.previous.connections if request.previous else ()
    for connection in (each for each in config.connections if each not in known):
        with locate_field("connections", connection.name, "mcp"):
            paths.check_server_command(connection, directory)
    config = replace(
        config,
        answer_files=answer_files,
        repositories=tuple(dict.fromkeys(repositories)),
        read_folders=_resolve_folders("read", config.read_folders, request),
        write_folders=_resolve_folders("write", config.write_folders, request),
        routines=tuple(routines),
    )
    with locate_field("write"):
        paths.check_own_folders(config)
    return config


def resolve_routine(routine: Routine, request: AgentRequest) -> Routine:
    """Like `resolve_config`, for one routine."""
    with locate_field("watch"):
        if routine.watch:
            routine = replace(routine, watch=paths.resolve_granted_folder(routine.watch, request))
        if routine.watch and _is_new(routine, request):
            paths.check_watched_folder(routine.watch, request)
    with locate_field("when"):
        if _is_new(routine, request):
            paths.check_condition(routine.when, request.directory)
    return routine


def _is_new(routine: Routine, request: AgentRequest) -> bool:
    previous, directory = request.previous, request.directory
    return not (previous and previous.directory == directory and routine in previous.routines)


def resolve_answer_files(texts: Iterable[str], directory: str) -> tuple[str, ...]:
    """Return the relative paths. Links stay unresolved, because an engine may have made them."""
    files = []
    for text in texts:
        path = PurePath(os.path.normpath(os.path.join(directory, os.path.expanduser(text))))
        if PurePath(directory) not in path.parents or not text.isprintable():
            raise UsageError(
                f"{text[:80]!r} is not in the agent's directory", "copy the file there"
            )
        files.append(path.relative_to(directory).as_posix())
    return tuple(dict.fromkeys(files))


def _resolve_folders(key: str, texts: Iterable[str], request: AgentRequest) -> tuple[str, ...]:
    previous = request.previous
    is_same = previous and previous.directory == request.directory
    known = getattr(previous, KEY_FIELDS[key]) if is_same else ()
    check = paths.check_read_folder if key == "read" else paths.check_write_folder
    with locate_field(key):
        folders = dict.fromkeys(paths.resolve_granted_folder(text, request) for text in texts)
        for folder in (folder for folder in folders if folder not in known):
            check(request.host, request.name, request.directory, folder)
            if os.path.isfile(folder):
                raise UsageError(f"{folder} is a file", "name its folder")
            # A sandbox would take these for a pattern, which matches other folders too.
            if not folder.isprintable() or re.search(r"[][*?]", folder):
                raise UsageError(
                    f"{folder!r} contains a wildcard or a control character", "rename it"
                )
    return tuple(folders)


def require_new_files(config: AgentConfig, request: AgentRequest) -> None:
    """Raise `FieldError` if a new value names a file or a folder that is missing or unusable."""
    for routine in config.routines:
        with locate_field("routines", routine.name, "watch"):
            if routine.watch and _is_new(routine, request):
                paths.require_folder(routine.watch)
    is_moved = request.previous is not None and request.previous.directory != request.directory
    with locate_field("python"):
        if config.function and (is_moved or request.changes(config, "python")):
            _require_function(config.function, request.directory)
    with locate_field("answer_files"):
        for name in config.answer_files if request.changes(config, "answer_files") else ():
            read_answer_file(request.directory, name)
    with locate_field("repos"):
        if request.changes(config, "repos"):
            require_repositories(config.repositories)


def require_repositories(repositories: Iterable[str]) -> None:
    """Raise `UsageError` unless each path is the top of a git repository."""
    for path in repositories:
        if not os.path.exists(os.path.join(path, ".git")):
            raise UsageError(f"{path} is not a git repository", "give its top directory")


def _require_function(reference: str, directory: str) -> None:
    """Raise `UsageError` unless a `FILE:FUNCTION` exists. The file is parsed, but not run."""
    file, name = split_function(reference)
    path = os.path.join(directory, file)
    if os.path.exists(path) and not os.path.isfile(path):  # Opening an agent's FIFO would hang.
        raise UsageError(f"{path} is not a regular file", "correct the path")
    try:
        with open(path, "rb") as source:
            module = ast.parse(source.read(), path)
    except OSError as error:
        raise UsageError(
            f"cannot read {path} ({error.strerror})", "create it first, or correct the path"
        ) from error
    except (SyntaxError, ValueError) as error:
        raise UsageError(f"{path} is not valid Python: {error}", "correct it first") from error
    if not _binds_name(module, name):
        raise UsageError(f"{path} defines no function {name}", "correct the name")


def _binds_name(node: ast.AST, name: str) -> bool:
    """Return whether code may define, assign or import a global name."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return node.name == name
    if isinstance(node, ast.alias):
        return (node.asname or node.name) in (name, "*")
    if isinstance(node, ast.Name):
        return node.id == name and isinstance(node.ctx, ast.Store)
    return any(_binds_name(child, name) for child in ast.iter_child_nodes(node))
