"""Give each simulated agent a directory, and call its function as a real turn would.

An agent that is named as `FILE:FUNCTION` runs a copy of the directory that holds the file, so that
it cannot change the user's notes by accident. The file and the modules next to it are loaded again
for every turn, because a real turn is a new process.
"""

from __future__ import annotations

import os
import shutil
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from peer.agents.turn import Turn, TurnFunction, load_function
from peer.agents.workspace.reader import Workspace, list_skill_directories
from peer.home.safe_call import call_safely
from soma_protocol.errors import UsageError

MAX_DIRECTORY_BYTES = 20_000_000
REPORT_INFIX = ".report."
_MIN_FILE_BYTES = 4_096  # A smaller file counts as this much, which also limits their number.
_SKIPPED_NAMES = (".?*", "__pycache__", "node_modules", "venv", f"*{REPORT_INFIX}*")


def install_function(function: str | TurnFunction, directory: Path, source: str = "") -> None:
    """Create an agent's directory.

    Args:
        function: A function, or `FILE:FUNCTION`.
        directory: The new directory.
        source: The directory to copy. The default is the one that holds the file, if any.

    Raises:
        UsageError: The directory of a `FILE:FUNCTION` is too large or unreadable.
    """
    directory.mkdir(parents=True)
    if source:
        _copy_directory(Path(source), directory)
    elif isinstance(function, str):
        _copy_directory(Path(function.rpartition(":")[0]).absolute().parent, directory)


def bind_function(function: str | TurnFunction, directory: Path, source: str = "") -> TurnFunction:
    """Return a function that takes a turn in a directory; see `install_function`."""

    def take_turn(turn: Turn[Any]) -> str | None:
        # A restricted turn already runs in a directory of its own.
        with chdir(os.curdir if turn.briefing.is_restricted else directory):
            if not isinstance(function, str):
                return function(turn)
            with _forget_modules(directory):
                return load_function(_locate_copy(function, source), str(directory))(turn)

    return take_turn


def _locate_copy(reference: str, source: str) -> str:
    """Return a file's path relative to the copied directory, or its own if it lies outside."""
    if source:
        return os.path.normpath(reference).removeprefix(source + os.sep)
    return os.path.basename(reference)


def check_function(function: str | TurnFunction, directory: Path, source: str = "") -> None:
    """Load a `FILE:FUNCTION` on trial in a new directory, and raise `UsageError` if that fails."""
    if callable(function):
        return
    path, _, name = function.rpartition(":")
    if not name.isidentifier():
        raise UsageError("it names no function", "write FILE:FUNCTION, such as agent.py:turn")
    if not os.path.isfile(path):
        raise UsageError(f"{path} does not exist", "correct the path")
    install_function(function, directory, source)
    outcome: object
    with chdir(directory), _forget_modules(directory):
        try:
            outcome = call_safely(load_function, _locate_copy(function, source), str(directory))
        except SystemExit as error:
            outcome = error
    if callable(outcome):
        return
    if isinstance(outcome, BaseException):
        copy = str(directory / _locate_copy(path, source))
        frames = traceback.extract_tb(outcome.__traceback__)
        lines = [f":{frame.lineno}" for frame in frames if frame.filename == copy]
        if lines or not isinstance(outcome, UsageError):
            reason = f"{type(outcome).__name__}: {outcome}"
            raise UsageError(f"cannot import {path}{''.join(lines[-1:])}: {reason}")
    raise UsageError(f"{path} defines no function {name}", "correct the name")


def hide_folder(text: str, folder: str) -> str:
    """Return a text with the paths below a run's temporary folder made relative to it."""
    return text.replace(folder + os.sep, "")


def format_traceback(error: BaseException, folder: str) -> str:
    """Return the traceback of an agent's exception, without the frames of the simulation."""
    frames = error.__traceback__
    while frames and os.path.dirname(frames.tb_frame.f_code.co_filename) == os.path.dirname(
        __file__
    ):
        frames = frames.tb_next
    return hide_folder("".join(traceback.format_exception(type(error), error, frames)), folder)


def copy_workspace(source: Path, target: Path) -> None:
    """Copy an engine's directory, with its hidden instructions and skills, or raise `UsageError`.

    Links are not followed, because the real agent may have made one to a file that it cannot read.
    """
    target.mkdir(parents=True)
    names = [*Workspace(str(source)).sources, *list_skill_directories()]
    _copy_directory(source, target, [source / name for name in names], keeps_links=True)


def _copy_directory(
    source: Path, target: Path, kept: Sequence[Path] = (), *, keeps_links: bool = False
) -> None:
    advice = "give the agent a directory of its own"
    size = 0
    paths = []
    try:
        for path in _iter_files(source, kept, keeps_links=keeps_links):
            paths.append(path)
            size += max(path.stat(follow_symlinks=not keeps_links).st_size, _MIN_FILE_BYTES)
            if size > MAX_DIRECTORY_BYTES:
                limit = f"{MAX_DIRECTORY_BYTES // 10**6} MB"
                raise UsageError(f"{source} is too large to copy (over {limit})", advice)
        for path in paths:
            copy = target / path.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if keeps_links and path.is_symlink():
                link = path.readlink()
                is_inside = link.is_relative_to(source)
                copy.symlink_to(target / link.relative_to(source) if is_inside else link)
            else:
                shutil.copy(path, copy)
    except OSError as error:
        raise UsageError(f"cannot copy {error.filename} ({error.strerror})", advice) from error


def _iter_files(
    directory: Path, kept: Sequence[Path], *, keeps_links: bool, is_skipped: bool = False
) -> Iterator[Path]:
    """Yield the files to copy. Of a skipped directory, those are only the `kept` paths."""
    for path in directory.iterdir():
        skips = is_skipped or any(fnmatch(path.name, pattern) for pattern in _SKIPPED_NAMES)
        if skips and not any(entry.is_relative_to(path) for entry in kept):
            continue
        if keeps_links and path.is_symlink():
            yield path
        elif path.is_dir():
            skips = skips and path not in kept
            yield from _iter_files(path, kept, keeps_links=keeps_links, is_skipped=skips)
        elif path.is_file():
            yield path


@contextmanager
def _forget_modules(directory: Path) -> Iterator[None]:
    """Restore `sys.path` after a block, and unload the modules that came from a directory."""
    search_path, known_names = [*sys.path], {*sys.modules}
    try:
        yield
    finally:
        for name in sys.modules.keys() - known_names:
            spec = getattr(sys.modules[name], "__spec__", None)
            paths = [spec.origin or "", *(spec.submodule_search_locations or ())] if spec else []
            if any(Path(path).is_relative_to(directory) for path in paths):
                del sys.modules[name]
        sys.path[:] = search_path
