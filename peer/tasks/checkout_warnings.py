"""Predict what works in the user's checkout but not in a task's, which is a clone of one commit.

Nothing that the repository names is run: git only lists paths, and Python environments are read as
text. No tracked file is hashed, and ignored directories are not listed file by file.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from peer.platform.programs import find_program
from peer.tasks.git import SUBMODULE_MODE, Git, join_paths, split_paths
from soma_protocol.errors import SomaError

_MAX_NAMED_PATHS = 3
_MAX_PATH_CHARS = 100
_MAX_LINK_FILE_BYTES = 64 * 1024
_FILTER_EFFECTS = {
    "lfs": "Git LFS files are read-only pointers",
    "git-crypt": "git-crypt files are encrypted and read-only",
}
_OTHER_FILTER_EFFECT = "files with a git filter are unfiltered and read-only"
_DEPENDENCY_DIRECTORY = re.compile(
    r"(?:.*?/)??(?:node_modules|\.?venv|vendor|bower_components|Pods|__pypackages__)(?=/|$)"
)
_INSTALL_COMMAND = re.compile(r"\b(?:install|npm ci|uv (?:run|sync)|go mod vendor)\b")
_SITE_DIRECTORIES = ("lib/python*/site-packages", "lib/python*/dist-packages", "Lib/site-packages")
# The files in which an editable install records the location of its source code.
_LINK_FILES = ("*.pth", "*.egg-link", "__editable__*.py", "_editable_impl_*.py")


def list_checkout_warnings(repository: str, check: str) -> list[str]:
    """Return one warning for each part of the user's checkout that a task cannot use.

    Args:
        repository: A directory in the user's repository.
        check: The task's check command, or an empty string.

    Returns:
        Lines that are safe to print. There are none if the directory is not in a working tree.
    """
    try:
        top = Git.with_user_config(repository).run("rev-parse", "--show-toplevel")
        git = Git.with_user_config(top)
        paths_by_problem = {
            "submodules are empty and read-only in the task's checkout": _list_submodules(git),
            "nested repositories are missing from the task's checkout": _list_nested(git),
            **_group_filtered_files(git),
        }
        if check and not _INSTALL_COMMAND.search(check):
            problem = "the check must install these ignored directories if it needs them"
            paths_by_problem[problem] = _list_ignored_dependencies(git)
    except SomaError:
        return []  # Submitting the task reports an unusable repository.
    warnings = [
        f"{problem}: {_format_paths(paths)}" for problem, paths in paths_by_problem.items() if paths
    ]
    if check and (link_files := _find_editable_installs(top, check)):
        warnings.append(
            f"because of an editable install ({_format_paths(link_files)}), the check may import "
            "your checkout instead of the task's code; make the check create its own virtual "
            "environment"
        )
    return warnings


def _list_submodules(git: Git) -> list[str]:
    entries = split_paths(git.run("ls-files", "-z", "--stage"))
    return [entry.partition("\t")[2] for entry in entries if entry.startswith(SUBMODULE_MODE)]


def _list_nested(git: Git) -> list[str]:
    """Return the untracked repositories, which are the only directories that git lists here."""
    paths = split_paths(git.run("ls-files", "-z", "--others", "--exclude-standard"))
    return [path.removesuffix("/") for path in paths if path.endswith("/")]


def _group_filtered_files(git: Git) -> dict[str, list[str]]:
    """Map the effect of each git filter on a task to the tracked files that have the filter."""
    without_filter = (":(exclude,attr:!filter)", ":(exclude,attr:-filter)")
    paths = split_paths(git.run("ls-files", "-z", "--", *without_filter))
    if not paths:
        return {}
    attributes = git.run("check-attr", "-z", "--stdin", "filter", stdin=join_paths(paths))
    groups: dict[str, list[str]] = {}
    for path, name in zip(paths, split_paths(attributes)[2::3], strict=True):
        effect = _FILTER_EFFECTS.get(name, _OTHER_FILTER_EFFECT)
        groups.setdefault(f"{effect} in the task's checkout", []).append(path)
    return groups


def _list_ignored_dependencies(git: Git) -> list[str]:
    options = ("-z", "--others", "--ignored", "--exclude-standard", "--directory")
    paths = split_paths(git.run("ls-files", *options))
    return [match[0] for path in paths if (match := _DEPENDENCY_DIRECTORY.match(path))]


def _find_editable_installs(top: str, check: str) -> list[str]:
    """Return the names of the files that make the check's Python import from `top`."""
    source = Path(top).resolve()
    names = []
    for link_file in _list_link_files(check):
        with suppress(OSError, ValueError), link_file.open("rb") as file:
            text = os.fsdecode(file.read(_MAX_LINK_FILE_BYTES))
            # A path is either a whole line or a string literal.
            paths = [path for path in re.split(r"""['"\r\n]""", text) if os.path.isabs(path)]
            if any(Path(os.path.realpath(path)).is_relative_to(source) for path in paths):
                names.append(link_file.name)
    return names


def _list_link_files(check: str) -> Iterator[Path]:
    """Yield the possible link files of the Python environments that a check command may use."""
    words = ["python", "python3", *re.findall(r"[^\s;&|()'\"]+", check)]
    programs = [program for word in words if (program := find_program(os.path.expanduser(word)))]
    prefixes = [Path(program).parent.parent for program in programs]
    for prefix in dict.fromkeys([*prefixes, Path(os.path.expanduser("~/.local"))]):
        for pattern in (f"{site}/{name}" for site in _SITE_DIRECTORIES for name in _LINK_FILES):
            with suppress(OSError):
                yield from filter(os.path.isfile, prefix.glob(pattern))


def _format_paths(paths: Iterable[str]) -> str:
    """List the first few distinct paths, escaping control characters."""
    distinct = list(dict.fromkeys(paths))
    names = [repr(path[:_MAX_PATH_CHARS]) for path in distinct[:_MAX_NAMED_PATHS]]
    omitted = len(distinct) - len(names)
    return ", ".join(names) + (f" and {omitted} more" if omitted else "")
